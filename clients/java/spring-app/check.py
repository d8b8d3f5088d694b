"""Runs three instances of the application, built outside the checkout from the packaged jars.

It does so with Spring Boot 4 and 3, and runs the tests with their JUnit 6 and 5.
It installs the jars into the local Maven repository.
lock-server and lockctl must be in PATH.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

HERE = Path(__file__).resolve().parent
LEASE_S = 8
# The replacements that make it an application of Spring Boot 3.
BOOT_3 = {
    ">4.2.0<": ">3.5.7<",
    ">7.2.1<": ">6.10.0<",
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
        lines = [
            line.removeprefix("event ") for line in self.log.read_text().splitlines()
        ]
        return [line for line in lines if line.startswith(kinds)]

    def leads(self) -> bool:
        return self.events("granted", "revoked")[-1:] == ["granted"]


def wait_until(what: str, is_true: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while not is_true():
        assert time.monotonic() < deadline, f"not in time: {what}"
        time.sleep(0.1)
    print("ok:", what, flush=True)


def check(instances: list[Instance], endpoints: str) -> None:
    def leaders() -> list[Instance]:
        return [instance for instance in instances if instance.leads()]

    def reports() -> list[int]:
        return sorted(int(e.split()[1]) for i in instances for e in i.events("report"))

    wait_until("all start", lambda: all(i.events("started") for i in instances))
    assert all(instance.events("health UP") for instance in instances)
    wait_until("one leads", leaders)
    (first,) = leaders()

    changes = [instance.events("granted", "revoked") for instance in instances]
    status = ["lockctl", "status", "--json", f"--endpoints={endpoints}"]
    members = json.loads(subprocess.check_output(status))["members"]
    os.kill(next(m["pid"] for m in members if m["role"] == "primary"), signal.SIGKILL)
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


def main() -> None:
    maven = ["mvn", "-q", "-B"]
    install = [*maven, "-pl", "spring-boot-starter,junit", "-am", "install"]
    subprocess.run(install, cwd=HERE.parent, check=True)
    run(maven, {})
    run(maven, BOOT_3)


def run(maven: list[str], replacements: dict[str, str]) -> None:
    dev = ["lock-server", "dev", "--base-port=0", "--control", "--restart"]
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        shutil.copytree(HERE, folder / "shop")
        files = [folder / "shop/pom.xml", *folder.rglob("*.java")]
        for old, new in replacements.items():
            (file,) = (file for file in files if old in file.read_text())
            file.write_text(file.read_text().replace(old, new))
        subprocess.run([*maven, "package"], cwd=folder / "shop", check=True)
        pipe = subprocess.PIPE
        cluster = stack.enter_context(
            subprocess.Popen(dev, stdin=pipe, stdout=pipe, text=True)
        )
        assert cluster.stdout
        endpoints = cluster.stdout.readline().strip()
        jar = folder / "shop/target/shop-1.jar"
        instances = [Instance(jar, folder / f"{n}.log", endpoints) for n in range(3)]
        for instance in instances:
            stack.callback(instance.process.kill)
        try:
            check(instances, endpoints)
        except BaseException:
            for instance in instances:
                print(instance.log.read_text()[-3000:])
            raise


if __name__ == "__main__":
    main()
