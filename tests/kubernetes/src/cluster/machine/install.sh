# Writes a minimal system of Debian's release $2 into the archive $1, from this machine's sources. The other arguments are packages.
archive=$1 release=$2
shift 2
own=$(. /etc/os-release && echo "$VERSION_CODENAME")
mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI) $(RELEASE)' | sed -n "s, $own\$,,p" | sed -n 1p)
source="deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror"
# An emulated CPU takes long to unpack a large initramfs.
mmdebstrap --variant=apt --format=tar --include="$*" \
    --aptopt="APT::Default-Release \"$release\"" \
    --setup-hook='mkdir -p "$1/etc/apt/preferences.d" "$1/etc/initramfs-tools/conf.d"' \
    --setup-hook='printf "Package: linux-*\nPin: release n=*-backports\nPin-Priority: 995\n" >"$1/etc/apt/preferences.d/kernel"' \
    --setup-hook='echo MODULES=list >"$1/etc/initramfs-tools/conf.d/small"' \
    --customize-hook='echo virtio_blk >>"$1/etc/initramfs-tools/modules" && chroot "$1" update-initramfs -u' \
    "$release" "$archive" "$source $release main" "$source $release-backports main"
