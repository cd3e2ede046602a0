#!/bin/sh
# Installs all commands with their shell completions and man pages.
# Usage: install.sh [ARCHIVE] [PREFIX]   The default PREFIX is /usr/local.
#
# The commands are taken from the first of these sources that applies:
#   1. ARCHIVE, a .tar.gz file made by `examples/packaging/archive`.
#   2. The directory named by the environment variable PROGRAMS.
#   3. The unpacked archive that contains this script.
#   4. A release build of this repository, which the script makes.
set -eu
case ${1:-} in
    *.tar.gz)
        unpacked=$(mktemp -d)
        trap 'rm -rf "$unpacked"' EXIT
        tar -C "$unpacked" --strip-components=1 -xzf "$1"
        PROGRAMS=$unpacked/bin
        shift
        ;;
esac
mkdir -p "${1:-/usr/local}"
prefix=$(cd "${1:-/usr/local}" && pwd)
if [ -z "${PROGRAMS:-}" ]; then
    cd "$(dirname "$0")"
    PROGRAMS=bin
    if ! [ -d bin ]; then
        cd ..
        cargo build --release --locked --bins
        PROGRAMS=${CARGO_TARGET_DIR:-target}/release
    fi
fi
share=$prefix/share
bash=$share/bash-completion/completions fish=$share/fish/vendor_completions.d zsh=$share/zsh/site-functions
mkdir -p "$prefix/bin" "$share/man/man1" "$bash" "$fish" "$zsh"
for program in location locatekeys storeserver storeput storeget storedel storeprimer storetest \
    locationstatus storestatus storeload storedump storelist storelock storework storebench; do
    file=$PROGRAMS/$program
    install -m 755 "$file" "$prefix/bin/$program"
    "$file" --man-page >"$share/man/man1/$program.1"
    "$file" --completions bash >"$bash/$program"
    "$file" --completions fish >"$fish/$program.fish"
    "$file" --completions zsh >"$zsh/_$program"
done
echo "installed the commands in $prefix/bin, and their man pages and completions in $share"
