#!/bin/sh
# Stands before the compiler: no path of the building machine gets into a program, and on Linux `cairn` alone is static.
case "$CARGO_BIN_NAME $*" in
"cairn "*"--target "*-unknown-linux-gnu\ *) set -- "$@" -C target-feature=+crt-static ;;
esac
exec "$@" "--remap-path-prefix=$CARGO_HOME=/cargo" "--remap-path-prefix=$CAIRN_WORK=/build" \
    "--remap-path-prefix=$CAIRN_SYSROOT=/rust"
