# Builds binaries for the scripts that the README lists. They include this file from the root of the checkout.
# shellcheck shell=bash

# build PACKAGE BINARY... builds these binaries, and sets $binaries to their directory.
#
# RELEASE=1 makes a release build. PREBUILT=DIR builds nothing, and uses the binaries in DIR.
build() {
    binaries=${PREBUILT:-}
    [[ -z $binaries ]] || return 0

    local package=$1 profile=debug flags=() binary
    shift
    if [[ -n ${RELEASE:-} ]]; then
        profile=release flags=(--release)
    fi
    for binary in "$@"; do
        flags+=(--bin "$binary")
    done
    echo "Building $* ($profile build). The first time, this can take a few minutes." >&2
    # Cargo derives the features of dependencies from the selected packages. With lockctl among them, it can reuse what
    # a plain `cargo build` has compiled.
    cargo build -p "$package" -p lockctl "${flags[@]}"
    binaries=${CARGO_TARGET_DIR:-target}/$profile
}
