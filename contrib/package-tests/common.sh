# Functions of the package tests. contrib/release sets the variables in capitals.
#
# The tests run in root directories of their own under target/, as root of a network, a process list
# and mounts of their own. They change no user, service, port or package of this host.

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
shopt -s inherit_errexit

# Ends the test as one that cannot run here.
skip() {
    echo "$1"
    exit 77
}

# Creates a folder with links to these programs of the host. As PATH, it has neither Rust nor Plumeria.
only_programs() {
    local program
    mkdir "$1"
    for program in "${@:2}"; do ln -s "$(command -v "$program")" "$1/$program"; done
}

# Checks that a native module needs no glibc newer than $GLIBC. The linker leaves a symbol of a newer one without a
# version, so such symbols must be weak or have the prefix of the language's runtime, which is $2.
check_glibc() {
    local needed symbols
    needed=$(contrib/glibc-version "$1")
    [[ $needed && $(printf '%s\n' "$needed" "$GLIBC" | sort --version-sort | tail -n 1) == "$GLIBC" ]]
    symbols=$(nm --dynamic --undefined-only --with-symbol-versions "$1")
    [[ -z $(awk -v runtime="^($2)" '$1 == "U" && $2 !~ /@/ && $2 !~ runtime' <<< "$symbols") ]]
}

# Prints the path of a new root directory with a minimal Debian 13 and these further packages. The
# first call creates it from Debian's packages, later ones copy it.
debian_root() {
    local packages=systemd,procps,iproute2${2+,$2}
    local base="$BUILD/release-roots/base-$packages" root="$BUILD/release-roots/$1"
    ((EUID == 0)) || skip "only root can use a root directory of its own"
    if [[ ! -e $base/complete ]]; then
        if ! command -v mmdebstrap > /dev/null; then
            command -v apt-get > /dev/null || skip "mmdebstrap is missing"
            # Unpacked, not installed.
            mkdir -p "$TOOLS/mmdebstrap"
            (cd "$TOOLS/mmdebstrap" && { apt-get download mmdebstrap || { apt-get update && apt-get download mmdebstrap; }; })
            dpkg -x "$TOOLS"/mmdebstrap/*.deb "$TOOLS/mmdebstrap"
            PATH=$PATH:$TOOLS/mmdebstrap/usr/bin
        fi
        rm -rf "$base"
        mkdir -p "$base"
        # Its mounts end with it, whatever happens.
        unshare --mount mmdebstrap --mode=root --variant=minbase --include="$packages" trixie "$base/root"
        touch "$base/complete"
    fi >&2
    rm -rf "$root"
    cp -a --one-file-system "$base/root" "$root"
    echo "$root"
}

# Runs the commands from standard input in a root directory, with this checkout as /checkout. They can
# use loopback addresses only. All processes that they start end with them.
inside() {
    local commands
    commands=$(cat)
    # shellcheck disable=SC2016
    unshare --mount --net --pid --fork --kill-child bash -c '
        mkdir -p "$0/checkout"
        mount --bind "$0" "$0"
        mount --bind . "$0/checkout"
        mount -o remount,bind,ro "$0/checkout"
        mount --rbind /dev "$0/dev"
        mount -t proc proc "$0/proc"
        exec chroot "$0" /usr/bin/env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin LC_ALL=C.UTF-8 \
            DEBIAN_FRONTEND=noninteractive \
            bash -euxo pipefail -c "ip link set lo up; $1"' "$1" "$commands" < /dev/null
}
