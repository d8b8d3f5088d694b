"""The private key formats that all libraries can read."""

import shutil
import subprocess
from pathlib import Path

import pytest

from cluster import environment
from stage import Stage

# The first line of each key, and the openssl arguments that generate it.
KEYS = {
    "pkcs1": ("RSA PRIVATE KEY", "genrsa -traditional -out pkcs1.key 2048"),
    "sec1": ("EC PRIVATE KEY", "ecparam -genkey -noout -name P-256 -out sec1.key"),
    "sec1-p384": ("EC PARAMETERS", "ecparam -genkey -name P-384 -out sec1-p384.key"),
    "pkcs8": ("PRIVATE KEY", "genpkey -algorithm ed25519 -out pkcs8.key"),
}


def issue(directory: Path, name: str) -> dict[str, str]:
    """Creates a key and a client certificate, and returns the variables for them."""
    label, generate = KEYS[name]
    sign = f"req -x509 -new -key {name}.key -out {name}.crt -subj /CN={name} -days 1"
    sign += f" -CA ca.crt -CAkey ca.key -addext subjectAltName=DNS:{name}"
    sign += " -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=clientAuth"
    for arguments in [generate, sign]:
        command = ["openssl", *arguments.split()]
        subprocess.run(command, cwd=directory, check=True, capture_output=True)
    assert (directory / f"{name}.key").read_text().startswith(f"-----BEGIN {label}-")
    return {
        "LOCK_TLS_CERT": f"{directory}/{name}.crt",
        "LOCK_TLS_KEY": f"{directory}/{name}.key",
        "LOCK_TLS_CA": f"{directory}/ca.crt",
    }


@pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl")
def test_calls_read_keys_in_the_formats_that_openssl_writes(stage: Stage) -> None:
    directory, cluster = stage.directory / "tls", stage.new_cluster()
    certs = ["lock-server", "certs", str(directory)]
    certs += [f"--member={member}" for member in cluster.addresses]
    subprocess.run(certs, check=True, capture_output=True)
    clients = {name: issue(directory, name) for name in KEYS}
    for member in cluster.addresses:
        flags = ["--log-mib=4", f"--tls-ca={directory}/ca.crt"]
        flags += [f"--tls-cert={directory}/member-{member}.crt"]
        flags += [f"--tls-key={directory}/member-{member}.key"]
        if member == cluster.witness:
            flags.append(f"--forward-listen={cluster.address}")
        cluster.launch(member, "lock-server", environment(), *flags)

    for name, variables in clients.items():
        stage.client(endpoints=cluster.address, variables=variables).acquire(name)

    # A key of another type, or on another curve.
    for own, other in [("pkcs1", "sec1"), ("sec1", "pkcs1"), ("sec1", "sec1-p384")]:
        variables = clients[own] | {"LOCK_TLS_KEY": clients[other]["LOCK_TLS_KEY"]}
        stage.client(endpoints=cluster.address, variables=variables).expect(
            0, "invalid"
        )
