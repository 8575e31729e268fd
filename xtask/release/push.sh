#!/usr/bin/env bash
# Pushes to a registry with skopeo. It is a script so that a job with a token that can write needs no compiler.
#
#   push.sh archive ARCHIVE HOST/NAME:TAG    an archive in OCI layout with one image, index or chart
#   push.sh release DIR VERSION REGISTRY     the images and the chart of a release
#   push.sh is_local HOST[:PORT]             succeeds if that registry may be used without TLS
#
# CAIRN_REGISTRY_USER and CAIRN_REGISTRY_PASSWORD are the credentials. SSL_CERT_FILE names a private CA.
set -euo pipefail
shopt -s inherit_errexit
umask 077
user=${CAIRN_REGISTRY_USER:-} password=${CAIRN_REGISTRY_PASSWORD:-}
unset CAIRN_REGISTRY_PASSWORD
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

fail() {
    echo "error: $*" >&2
    exit 1
}

sha256() {
    sha256sum | cut -d ' ' -f 1
}

# Only on this machine is a password safe without TLS.
is_local() {
    [[ $1 =~ ^(localhost|127(\.[0-9]{1,3}){3}|\[::1\])(:[0-9]+)?$ ]]
}

# The distinct values of the key $2 in the index of the archive $1. Cairn writes that JSON without spaces.
indexed() {
    tar -xOf "$1" index.json | grep -o "\"$2\":\"[^\"]*\"" | cut -d '"' -f 4 | sort -u
}

# Several names of one image are one image.
digest_of() {
    local digest
    digest=$(indexed "$1" digest) || fail "$1 is not an archive in OCI layout"
    [[ $digest =~ ^sha256:[0-9a-f]{64}$ ]] || fail "$1 must contain exactly one image"
    echo "$digest"
}

# Every user can read a command line, so the password goes into a file. printf is built into the shell.
write_credentials() {
    if [[ -n $user ]]; then
        printf '{"auths":{"%s":{"auth":"%s"}}}' "$1" "$(printf '%s:%s' "$user" "$password" | base64 -w 0)"
    else
        printf '{"auths":{}}'
    fi >"$work/auth.json"
}

archive() {
    local file=$1 destination=$2 host=${2%%/*} verify=true digest name layout found
    # skopeo would take any other first word for an account on Docker Hub.
    [[ $host == localhost || $host == *[.:]* ]] || fail "$host needs a domain or a port to name a registry"
    if is_local "$host"; then verify=false; fi
    digest=$(digest_of "$file")
    name=$(indexed "$file" org.opencontainers.image.ref.name | sed -n 1p) || fail "the image in $file has no name"
    layout=$(mktemp -d -p "$work")
    tar -xf "$file" --no-same-owner -C "$layout"
    write_credentials "$host"
    if ! skopeo copy --all --preserve-digests --authfile "$work/auth.json" --dest-tls-verify="$verify" \
        "oci:$layout:$name" "docker://$destination"; then
        [[ -n $user ]] || echo "if the registry requires a login, set CAIRN_REGISTRY_USER and CAIRN_REGISTRY_PASSWORD" >&2
        fail "$file was not pushed to $destination"
    fi
    found=sha256:$(skopeo inspect --raw --authfile "$work/auth.json" --tls-verify="$verify" "docker://$destination" | sha256)
    [[ $found == "$digest" ]] || fail "$destination is $found, but $file is $digest"
    echo "$destination is $digest"
}

release() {
    local dir=$1 version=$2 registry=$3 digest pinned repository variant
    local image=$dir/cairn_${version}_image chart=$dir/cairn_${version}_chart.tar package=$dir/cairn-$version.tgz
    (cd "$dir" && sha256sum --check --strict --quiet SHA256SUMS) || fail "the files in $dir do not match their checksums"
    tar -tf "$chart" "blobs/sha256/$(sha256 <"$package")" >/dev/null || fail "$chart does not contain $package"
    repository=$(tar -xOf "$package" cairn/values.yaml | sed -n '/^  repository: /{s///p;:rest;n;b rest}')
    [[ $repository == "$registry/cairn" ]] || fail "the chart names the image $repository, not $registry/cairn"
    # `archive` compares the registry's digest with the archive's, and therefore with the pinned one.
    for variant in "" -nfs; do
        digest=$(digest_of "$image$variant.tar")
        pinned=$(tar -xOf "$package" cairn/Chart.yaml | sed -n "s,^  cairn.storage/image$variant-digest: ,,p")
        [[ $pinned == "$digest" ]] || fail "the chart pins $pinned, but the image is $digest"
    done
    # The images go first, so that no published chart names a missing one.
    for variant in "" -nfs; do archive "$image$variant.tar" "$registry/cairn:$version$variant"; done
    archive "$chart" "$registry/charts/cairn:$version"
}

case ${1:-}/$# in
archive/3 | release/4 | is_local/2) "$@" ;;
*) fail "usage: push.sh archive ARCHIVE HOST/NAME:TAG | release DIR VERSION REGISTRY | is_local HOST" ;;
esac
