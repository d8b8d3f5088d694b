# The optimised build of plumeria-tests that .cargo/soak.toml describes. Include this file in the root of the checkout.
# shellcheck shell=bash disable=SC2034

soak_build=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# Options for `cargo build` and `cargo test`. The build shares its intermediate files, and so Cargo's lock, with the
# debug build. Its programs get their own directory, because they would otherwise replace those in target/debug.
#
# workspace-features gives the dependencies the features that they have in the other tests. It only takes effect if the
# command selects a test or an example, so add `--examples` to a build of programs.
soak_options=(
    --config .cargo/soak.toml --config "build.build-dir='$soak_build'" --target-dir "$soak_build/optimised"
    -p plumeria-tests -p workspace-features
)
soak_programs=$soak_build/optimised/debug
