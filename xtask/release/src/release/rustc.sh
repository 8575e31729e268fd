#!/bin/sh
# Stands before the compiler: no path of the building machine gets into a program, and on Linux `cairn` alone is static.
case "$CARGO_BIN_NAME $*" in
"cairn "*"--target "*-unknown-linux-gnu\ *) set -- "$@" -C target-feature=+crt-static ;;
# The linker makes a Mach-O file's UUID from all of it, with the paths of its objects, which the compiler strips only afterwards.
"cairn "*"--target "*-apple-darwin\ *) set -- "$@" -C link-arg=-Wl,-S -L "${0%/*}/macos" -l corefoundation ;;
esac
# chrono asks CoreFoundation for the time zone, and only Apple's SDK has that framework. `macos/` describes the functions that it calls.
if [ "${CARGO_PKG_NAME-}" = core-foundation-sys ]; then
    for word; do
        shift
        [ "$word" != 'feature="link"' ] || word='feature="default"'
        set -- "$@" "$word"
    done
fi
exec "$@" "--remap-path-prefix=$CARGO_HOME=/cargo" "--remap-path-prefix=$CAIRN_WORK=/build" \
    "--remap-path-prefix=$CAIRN_SYSROOT=/rust"
