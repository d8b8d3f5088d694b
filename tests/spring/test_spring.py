"""Runs three instances of clients/java/spring-app, built outside the checkout from the packaged jars.

It does so with Spring Boot 4 and 3, and runs the tests with their JUnit 6 and 5.
It installs the jars into the local Maven repository.
"""

import contextlib
import json
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import pytest

import servers
from builds import CHECKOUT
from launcher import until

JAVA = CHECKOUT / "clients/java"
MAVEN = ["mvn", "-q", "-B"]
LEASE_S = 8
# The replacements that turn it into a Spring Boot 3 application.
BOOT_3 = {
    ">4.2.1<": ">3.5.16<",
    ">7.12.0<": ">6.10.0<",
    "LockRegistry<?>": "LockRegistry",
    "boot.health.actuate.endpoint": "boot.actuate.health",
}


class Instance:
    def __init__(self, jar: Path, log: Path, endpoints: str) -> None:
        self.log = log
        command = [
            "java",
            "-XX:TieredStopAtLevel=1",
            "-XX:+UseSerialGC",
            "-jar",
            str(jar),
        ]
        command += [f"--plumeria.endpoints={endpoints}", f"--plumeria.lease={LEASE_S}s"]
        with log.open("w") as output:
            self.process = subprocess.Popen(command, stdout=output, stderr=output)

    def events(self, *kinds: str) -> list[str]:
        lines = [line.removeprefix("event ") for line in self.log.read_text().splitlines()]
        return [line for line in lines if line.startswith(kinds)]

    def leads(self) -> bool:
        return self.events("granted", "revoked")[-1:] == ["granted"]


def wait_until(what: str, is_true: Callable[[], object]) -> None:
    until(is_true, what)
    print("ok:", what, flush=True)


def check(instances: list[Instance], cluster: servers.LockCluster) -> None:
    def leaders() -> list[Instance]:
        return [instance for instance in instances if instance.leads()]

    def reports() -> list[int]:
        return sorted(int(e.split()[1]) for i in instances for e in i.events("report"))

    wait_until("all start", lambda: all(i.events("started") for i in instances))
    assert all(instance.events("health UP") for instance in instances)
    wait_until("one leads", leaders)
    (first,) = leaders()

    changes = [instance.events("granted", "revoked") for instance in instances]
    primary = json.loads(cluster.lockctl("status", "--json").stdout)["view"]["primary"]
    cluster.kill(primary)
    cluster.start(primary)
    since = int(time.time()) // 5
    wait_until("the job goes on", lambda: reports()[-1:] >= [since + 3])
    assert {since + 1, since + 2} <= set(reports()), reports()
    assert changes == [instance.events("granted", "revoked") for instance in instances]
    print("ok: a killed primary changes nothing")

    first.process.send_signal(signal.SIGSTOP)
    wait_until("another leads", lambda: len(leaders()) == 2)
    first.process.send_signal(signal.SIGCONT)
    wait_until("the paused leader learns of its loss", lambda: not first.leads())

    (second,) = leaders()
    second.process.terminate()
    second.process.wait(60)
    wait_until("a third leads", lambda: set(leaders()) - {second})
    assert "Exception" not in second.log.read_text(), second.log.read_text()
    assert len(reports()) == len(set(reports())), reports()
    print(f"ok: {len(reports())} periods have one run each")


@pytest.fixture(scope="module", autouse=True)
def installed_jars():
    subprocess.run([*MAVEN, "-pl", "spring-boot-starter,junit", "-am", "install"], cwd=JAVA, check=True)


@pytest.mark.parametrize("replacements", [{}, BOOT_3], ids=["boot-4", "boot-3"])
def test_one_instance_leads_and_each_period_has_one_run(tmp_path: Path, replacements: dict[str, str]) -> None:
    shop = shutil.copytree(JAVA / "spring-app", tmp_path / "shop")
    files = [shop / "pom.xml", *shop.rglob("*.java")]
    for old, new in replacements.items():
        (file,) = (file for file in files if old in file.read_text())
        file.write_text(file.read_text().replace(old, new))
    subprocess.run([*MAVEN, "package"], cwd=shop, check=True)

    with servers.lock_cluster(3) as cluster, contextlib.ExitStack() as stack:
        jar = shop / "target/shop-1.jar"
        instances = [Instance(jar, tmp_path / f"{n}.log", cluster.endpoints) for n in range(3)]
        for instance in instances:
            stack.callback(instance.process.kill)
        try:
            check(instances, cluster)
        except BaseException:
            for instance in instances:
                print(instance.log.read_text()[-3000:])
            raise
