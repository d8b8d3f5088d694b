"""The manual's commands, and the deployment that most of its procedures start from."""

import re

import samples
from hosts import ADMIN, Case, Host, wait_until

OPERATOR = 10
HOLD = "touch held; until test -e finish; do sleep 0.5; done"


def sample(page: str, containing: str) -> str:
    """Returns the only sample of docs/`page`.md that contains this text."""
    return samples.sample(f"docs/{page}.md", containing)


def commands(page: str, containing: str) -> str:
    """Returns the commands from a sample that also shows their output."""
    return "".join(re.findall(r"^\$ (.*\n)", sample(page, containing), re.MULTILINE))


def replaced(text: str, old: str, new: str) -> str:
    assert old in text, f"{old!r} is missing in {text}"
    return text.replace(old, new)


class Holder:
    """A `lockctl run` that holds a lock while the test continues."""

    def __init__(self, host: Host, user: str, lockctl: str = "lockctl", flags: str = "--lease 60s") -> None:
        self.host, self.user = host, user
        command = f"{lockctl} run {flags} held -- sh -c '{HOLD}'"
        host.run(f"rm -f held finish ended; (set +e; {command}; echo $? > ended) > holder.log 2>&1 &", user)
        host.eventually("test -e held -o -e ended", user)

    def assert_was_held(self) -> None:
        self.host.run("touch finish", self.user)
        self.host.eventually("test -s ended", self.user)
        self.host.run("cat holder.log; grep -x 0 ended", self.user)


class Deployment(Case):
    """Hosts for members, and the operator's own machine."""

    def add_servers(self, *numbers: int, packages: str = "new/plumeria_*.deb") -> list[Host]:
        added = self.add_hosts(*numbers)
        for host in added:
            host.install(packages)
        return added

    def deploy(self, packages: str = "new/plumeria_*.deb") -> list[Host]:
        *members, _ = self.add_servers(1, 2, 3, OPERATOR, packages=packages)
        self.deployment_output = self.operate(sample("operate/deploy", "scp -r"))
        self.assertIn("3 of 3 members in sync", self.deployment_output)
        self.hosts[OPERATOR].export("LOCK_CONFIG=~/locks/operator/lockctl.toml", ADMIN)
        return members

    def operate(self, script: str) -> str:
        return self.hosts[OPERATOR].run(script, ADMIN)

    def hold(self, flags: str = "--lease 60s") -> Holder:
        return Holder(self.hosts[OPERATOR], ADMIN, flags=flags)

    def token(self) -> int:
        return int(self.operate("lockctl --connect-timeout 3m run orders/1 -- printenv LOCK_TOKEN").split()[-1])

    def status(self) -> str:
        return self.hosts[OPERATOR].attempt("lockctl status", ADMIN)[1]

    def wait_for_status(self, text: str) -> None:
        wait_until(f"status says {text}", lambda: text in self.status())
