"""Podman on a host, and what it needs to build the Containerfile without a registry."""

import re

from hosts import CACHE, CHECKOUT, Host

FLAGS = (f"--bind-ro={CACHE}/image.tar:/image.tar",)
CONTAINERFILE = (CHECKOUT / "contrib/container/Containerfile").read_text()
SETTINGS = """[containers]
cgroups = "disabled"
keyring = false
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
"""
# Stands in for the compiler, and checks that the build context contains neither build output nor the history.
CARGO = """#!/bin/sh
[ "$*" = "build --release --locked --bin lock-server --bin lockctl" ] || exit 1
[ -e Cargo.lock ] && [ ! -e target ] && [ ! -e .git ] && mkdir target && cp -r /release target
"""
RUST, DEBIAN = re.findall(r"^FROM (docker\.io\S+)", CONTAINERFILE, re.MULTILINE)


def set_up_podman(host: Host) -> str | None:
    """Creates both base images from Debian packages. Returns the error if this machine cannot run containers."""
    host.install()
    host.write("/etc/containers/containers.conf", SETTINGS)
    host.export("BUILDAH_ISOLATION=chroot")
    host.export("BUILDAH_FORMAT=docker")
    host.run(f"podman import --change ENV=PATH=/usr/sbin:/usr/bin - {DEBIAN} < /image.tar")
    status, text = host.attempt(f"podman run --rm {DEBIAN} true")
    if status:
        return " ".join(text.split())
    host.write("rust/cargo", CARGO)
    host.write("rust/Containerfile", f"FROM {DEBIAN}\nCOPY cargo /usr/bin/\nCOPY lock-server lockctl /release/\n")
    host.run(
        f"chmod +x rust/cargo; cp /usr/bin/{{lock-server,lockctl}} rust; podman build --layers=false -t {RUST} rust"
    )
    return None
