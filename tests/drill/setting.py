"""A cluster with TLS and access rules, and a Prometheus that evaluates the shipped alerts for it."""

import json
import os
import re
import shlex
import socket
import struct
import subprocess
import urllib.parse
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import launcher

ROOT = Path(__file__).resolve().parents[2]
MEMBERS = (1, 2, 3)
TEAM = "spiffe://example.org/team"
# Certificate file names.
AS_TEAM, AS_OPERATOR = "spiffe_example.org_team", "operator"
# Longest wait for a condition. A job that starts each minute is overdue after 90 s.
TIMEOUT_S = 240
# The alerts' durations are divided by this number, but stay longer than a failover.
SPEED_UP, SHORTEST_S = 20, 10


def rules(sessions: int = 20) -> str:
    """Access rules with this quota for the team."""
    return f"""
[[rule]]
client = "{TEAM}"
prefix = "team/"
may = ["acquire", "list"]
quota = {{ sessions = {sessions} }}

[[rule]]
client = "operator"
may = ["list", "force-release", "promote", "backup"]
"""


def shortened(alert: str) -> str:
    """Shortens the waits, windows and ages in the text of an alert."""
    # This alert counts the views of a whole rolling restart, which cannot be sped up.
    if "PlumeriaPrimaryUnstable" in alert:
        return alert
    alert = re.sub(r"(for: |\[)(\d+)m\b", lambda it: f"{it[1]}{max(int(it[2]) * 60 // SPEED_UP, SHORTEST_S)}s", alert)
    return re.sub(r"(_age_seconds\S* < )(\d+)", lambda it: f"{it[1]}{int(it[2]) // SPEED_UP}", alert)


def until(what: str, holds: Callable[[], object]) -> None:
    """Waits for a condition. A failed HTTP request means that it does not hold yet."""

    def is_true() -> object:
        with suppress(OSError):
            return holds()
        return False

    launcher.until(is_true, what, 0.5, TIMEOUT_S)


def get(address: str, path: str) -> str:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{address}{path}", timeout=30) as answer:
        return str(answer.read().decode())


class Setting:
    """All files live in `directory`, and all processes are stopped when `stack` closes."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory, self.stack = directory, stack
        self.members = launcher.Members(directory, launcher.free_ports(len(MEMBERS)))
        stack.callback(self.members.kill)
        self.instances = {member: self.reserve() for member in MEMBERS}
        self.prometheus, self.web = self.reserve(), self.reserve()
        self.certs(f"tls --member 1 --member 2 --member 3 --client operator --client {TEAM}")
        self.set_rules(rules())
        library = ["cc", "-std=c23", "-shared", "-fPIC", "-o", "host.so", f"{ROOT}/tests/src/lab/host.c", "-ldl"]
        assert self.spawn("cc", library).wait() == 0
        for member in MEMBERS:
            (directory / f"ca-{member}.crt").write_text((directory / "tls/ca.crt").read_text())
            (directory / f"host-{member}").write_bytes(bytes(16))
            self.start_member(member)
        self.lockctl(AS_OPERATOR, "members wait")
        self.save_backup()
        self.start_prometheus()
        until("all members are ready", lambda: len(self.query("plumeria_ready == 1")) == len(MEMBERS))

    def reserve(self) -> str:
        """An address that the OS will not assign to another socket, even while its server restarts."""
        holder = self.stack.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{holder.getsockname()[1]}"

    def certs(self, line: str) -> None:
        assert self.spawn("certs", ["lock-server", "certs", *line.split()]).wait() == 0

    def spawn(self, name: str, command: list[str]) -> subprocess.Popen[bytes]:
        process = self.stack.enter_context(launcher.spawn(command, self.directory / f"{name}.log"))
        self.stack.callback(process.kill)
        return process

    def start_member(self, member: int) -> None:
        flags = f"""--metrics-listen {self.instances[member]} --metrics-prefixes team/,{TEAM}
            --tls-cert tls/member-{member}.crt --tls-key tls/member-{member}.key --tls-ca ca-{member}.crt
            --access-rules rules-{member}.toml --backup-file saved.backup"""
        host = {"LD_PRELOAD": f"{self.directory}/host.so", "PLUMERIA_HOST": f"host-{member}"}
        self.members.launch(member, "lock-server", os.environ | host, *flags.split())

    def set_clock(self, member: int, ahead_s: int) -> None:
        """Steps the wall-clock time of one member. The file has the format of tests/src/lab/host.c."""
        with (self.directory / f"host-{member}").open("r+b") as faults:
            faults.write(struct.pack("qq", 0, ahead_s))

    def save_backup(self) -> None:
        self.lockctl(AS_OPERATOR, "snapshot save --overwrite saved.backup")

    def start_prometheus(self) -> None:
        alerts = (ROOT / "contrib/prometheus/alerts.yaml").read_text().split("\n\n")
        (self.directory / "alerts.yaml").write_text("\n\n".join(map(shortened, alerts)))
        targets = {"drill": list(self.instances.values()), "web": [self.web]}
        config = {
            "global": {"scrape_interval": "2s", "evaluation_interval": "2s"},
            "rule_files": ["alerts.yaml"],
            "scrape_configs": [{"job_name": job, "static_configs": [{"targets": it}]} for job, it in targets.items()],
        }
        (self.directory / "prometheus.yml").write_text(json.dumps(config))
        self.spawn(
            "prometheus",
            [
                "prometheus",
                "--config.file=prometheus.yml",
                "--storage.tsdb.path=series",
                f"--web.listen-address={self.prometheus}",
            ],
        )

    def set_rules(self, text: str) -> None:
        for member in MEMBERS:
            (self.directory / f"rules-{member}.toml").write_text(text)

    def command(self, client: str, line: str) -> list[str]:
        flags = f"--tls-cert tls/{client}.crt --tls-key tls/{client}.key --tls-ca tls/ca.crt"
        return ["lockctl", "--endpoints", self.members.endpoints, *shlex.split(f"{flags} {line}")]

    def lockctl(self, client: str, line: str, status: int | None = 0) -> str:
        """Returns stdout and stderr. Checks the exit status unless `status` is None."""
        ended = subprocess.run(
            self.command(client, line),
            cwd=self.directory,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
        assert status in (None, ended.returncode), ended
        return ended.stdout + ended.stderr

    def primary(self) -> int:
        status, _ = json.JSONDecoder().raw_decode(self.lockctl(AS_OPERATOR, "status --json", None))
        return int(status["view"]["primary"])

    def api(self, path: str) -> dict[str, Any]:
        return dict(json.loads(get(self.prometheus, f"/api/v1/{path}"))["data"])

    def query(self, expression: str) -> list[dict[str, Any]]:
        return list(self.api(f"query?query={urllib.parse.quote(expression)}")["result"])
