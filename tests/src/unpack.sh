# Unpacks packages for the architecture $2, with what they depend on, into $1: from this machine's sources, and without running any of them.
# $3 is a release of Debian, with its backports, or empty for this machine's.
# $4 lists archives of earlier packages, for versions that those sources no longer have.
root=$1 architecture=$2 release=$3 archives=$4 apt=$1.apt sources=() keys=/usr/share/keyrings/debian-archive-keyring.gpg
shift 4
rm -rf "$root" "$apt/archives"
mkdir -p "$apt/lists/partial" "$apt/archives/partial" "$root/var/lib/dpkg/info"
: >"$apt/status"
own=$(. /etc/os-release && echo "$VERSION_CODENAME")
: >"$apt/sources.list"
if [[ -n $release ]]; then
    apt-get indextargets --no-release-info --format '$(REPO_URI) $(RELEASE)' | sort -u |
        sed -En "s,(.*) $own(-security)?\$,deb [signed-by=$keys] \1 $release\2 main,p" |
        sed -n "p; s, $release , $release-backports ,p" >"$apt/sources.list"
    sources=(-o "Dir::Etc::sourcelist=$apt/sources.list" -o Dir::Etc::sourceparts=- -t "$release-backports")
fi
get() {
    apt-get -qq -o "APT::Architecture=$architecture" -o "APT::Architectures=$architecture" -o "Dir::State=$apt" \
        -o "Dir::State::status=$apt/status" -o "Dir::Cache=$apt" "${sources[@]}" "$@"
}
# A source that is not Debian's may lack the architecture; a package that is missing is named below.
get update || true
download() { get install --download-only --no-install-recommends -y "$@"; }
download "$@" || {
    [[ $* == *=* ]]
    if [[ -z $release ]]; then
        # This machine's sources stay, so that the archives need only have what those lack.
        [[ ! -f /etc/apt/sources.list ]] || cat /etc/apt/sources.list >"$apt/sources.list"
        sources=(-o "Dir::Etc::sourcelist=$apt/sources.list")
    fi
    for archive in $(printf '%s\n' $archives | sort -u); do
        printf "deb [signed-by=$keys check-valid-until=no] %s %s main\n" "$archive" "${release:-$own}" \
            "$archive" "${release:-$own}-updates" ${release:+"$archive" "$release-backports"} \
            "$(sed -E 's,/debian(/|$),/debian-security\1,' <<<"$archive")" "${release:-$own}-security"
    done >>"$apt/sources.list"
    get update || true
    download "$@"
}
for dir in bin sbin lib lib64; do mkdir -p "$root/usr/$dir" && ln -s "usr/$dir" "$root/$dir"; done
for package in "$apt"/archives/*.deb; do
    # As much of dpkg's database as tells whose a file is.
    dpkg-deb --fsys-tarfile "$package" | tar -xv --keep-directory-symlink -C "$root" >"$apt/files"
    sed '1d; s,^\.,,; s,/$,,' "$apt/files" >"$root/var/lib/dpkg/info/$(dpkg-deb --field "$package" Package).list"
    dpkg-deb --field "$package" Package Version Architecture Maintainer Description
    printf 'Status: install ok installed\n\n'
done >"$root/var/lib/dpkg/status"
# Absolute links would lead out of it.
find "$root" -lname '/*' | while read -r link; do
    target=$(readlink "$link") && rm "$link" && ln -sr "$root$target" "$link"
done
