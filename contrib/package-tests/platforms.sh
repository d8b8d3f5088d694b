# shellcheck shell=bash
# Functions of the tests that run packages for ARM and musl on an x86-64 host with glibc.

[[ $(uname -m) == x86_64 && $MACHINES == *aarch64* ]] || skip "it needs an x86-64 host and the packages for aarch64"
command -v qemu-aarch64 > /dev/null || skip "qemu-aarch64 is missing; install qemu-user"

# This processor has only the instructions that every aarch64 processor has.
export QEMU_CPU=cortex-a53

# Prints the path of a directory with the unpacked files of Debian 13's packages $2 for the architecture $1.
debian_files() {
    local base=$BUILD/release-roots/files-$1-$2
    if [[ ! -e $base/complete ]]; then
        rm -rf "$base"
        mkdir -p "$base"
        mmdebstrap --variant=extract --architectures="$1" --include="$2" trixie "$base/root"
        [[ -e $base/root/lib ]] || ln -s usr/lib "$base/root/lib"
        touch "$base/complete"
    fi >&2
    echo "$base/root"
}
