"""The LOCK_CREDENTIALS variable."""

import subprocess

from cluster import environment, wait_until
from stage import Stage


def test_calls_one_variable_configures_the_address_and_tls(stage: Stage) -> None:
    directory, cluster = stage.directory / "locks", stage.new_cluster()
    setup = ["lock-server", "setup", str(directory), "--name=shop", "--client=me"]
    setup += [f"--cluster={cluster.list}", f"--address={cluster.address}"]
    subprocess.run(setup, check=True, capture_output=True)
    line = (directory / "me/credentials").read_text()
    for member in cluster.addresses:
        own = directory / f"member-{member}/tls"
        flags = ["--log-mib=4", "--name=shop", f"--tls-ca={own}/ca.crt"]
        flags += [f"--tls-cert={own}/member-{member}.crt"]
        flags += [f"--tls-key={own}/member-{member}.key"]
        if member == cluster.witness:
            flags.append(f"--forward-listen={cluster.address}")
        cluster.launch(member, "lock-server", environment(), *flags)
    probe = [
        "lockctl",
        "locks",
        "--config=/dev/null",
        f"--credentials={directory}/me/credentials",
    ]
    wait_until(
        "it serves",
        lambda: subprocess.run(probe, capture_output=True, check=False).returncode == 0,
    )
    variables = {"LOCK_CREDENTIALS": f' "{line.strip()}"\r\n'}
    stage.client(endpoints="-", variables=variables).acquire("a")

    for wrong, cause in [
        ({"LOCK_CREDENTIALS": line[:1024]}, "cut off"),
        ({"LOCK_TLS_CERT": f"{directory}/operator/tls/operator.crt"}, "LOCK_TLS_KEY"),
        ({"LOCK_ENDPOINTS": "no-port"}, "no-port"),
    ]:
        client = stage.client(endpoints="-", variables=variables | wrong)
        said = " ".join(client.expect(0, "invalid"))
        assert cause in said and line[10:30] not in said, said
