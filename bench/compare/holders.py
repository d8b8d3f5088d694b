"""TLS clusters that report their views, and clients that hold locks on them."""

import itertools
import json
import select
import ssl
import subprocess
import urllib.request
from contextlib import ExitStack, suppress
from pathlib import Path

from clusters import MEMBERS, VARIABLES, Command, Etcd, Plumeria, addresses, spawn
from workers import TIMEOUT_S

# A member that takes longer than this to report its metrics counts as paused.
PAUSED_AFTER_S = 0.1
NAMES = (f"bench/new-{number}" for number in itertools.count())


class SecurePlumeria(Plumeria):
    def __init__(self, data: Path, programs: Path) -> None:
        super().__init__(data, programs, secure=True)
        rules = "[[rule]]\nclient = '*'\nmay = ['acquire', 'list']"
        (self.dir / "rules.toml").write_text(rules)
        self.name, self.http = programs.name, addresses(MEMBERS)
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def command(self, member: int) -> Command:
        return [*super().command(member), f"--metrics-listen={self.http[member]}"]

    def metrics(self, member: int, timeout_s: float = TIMEOUT_S) -> dict[str, float]:
        url = f"http://{self.http[member]}/metrics"
        with self.opener.open(url, timeout=timeout_s) as answer:
            lines = answer.read().decode().splitlines()
        pairs = (it.rsplit(" ", 1) for it in lines if it.startswith("plumeria_"))
        return {name: float(value) for name, value in pairs}

    def highest(self, metric: str) -> float:
        """Highest value among the live members, or 0 if they lack the metric."""
        live = (i for i, member in enumerate(self.members) if member.poll() is None)
        return max(self.metrics(member).get(metric, 0) for member in live)

    def view(self) -> int:
        return int(self.highest("plumeria_view"))

    def election_timeout_s(self) -> float:
        return self.highest("plumeria_patience_seconds")

    def serves_as_primary(self, member: int) -> bool:
        """Returns False for a paused member."""
        with suppress(OSError):
            metrics = self.metrics(member, PAUSED_AFTER_S)
            is_primary = metrics.get('plumeria_role{role="primary"}') == 1
            return is_primary and metrics.get("plumeria_serving") == 1
        return False


class SecureEtcd(Etcd):
    """Members and clients authenticate each other with one shared certificate."""

    name = "etcd"
    scheme = "https"

    def __init__(self, data: Path, peers: Path, programs: Path) -> None:
        super().__init__(data, peers)
        self.programs = programs
        self.cert, self.key = str(self.dir / "all.crt"), str(self.dir / "all.key")
        command = ["openssl", "req", "-x509", "-nodes", "-subj", "/CN=bench"]
        command += ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
        command += ["-addext", "subjectAltName=IP:127.0.0.1"]
        command += ["-out", self.cert, "-keyout", self.key]
        subprocess.run(command, check=True, capture_output=True)
        self.tls = ssl.create_default_context(cafile=self.cert)
        self.tls.load_cert_chain(self.cert, self.key)

    def command(self, member: int) -> Command:
        tls = [f"cert-file={self.cert}", f"key-file={self.key}"]
        tls += [f"trusted-ca-file={self.cert}", "client-cert-auth"]
        flags = [prefix + flag for prefix in ("--", "--peer-") for flag in tls]
        return [*super().command(member), *flags]

    def variables(self, identity: str) -> dict[str, str]:
        files = {"CERT": self.cert, "KEY": self.key, "CA": self.cert}
        return VARIABLES | {f"LOCK_TLS_{key}": file for key, file in files.items()}

    def view(self) -> int:
        """Highest Raft term."""
        path = "/v3/maintenance/status"
        answers = (self.request(it, path, b"{}") for it in self.endpoints)
        return max(int(json.loads(answer)["raftTerm"]) for answer in answers)


SecureCluster = SecurePlumeria | SecureEtcd


class Holders:
    """A bench/libraries/go/worker/holders process. Stops when the stack closes."""

    def __init__(
        self,
        stack: ExitStack,
        cluster: SecureCluster,
        name: str,
        count: int = 1,
        grace_s: int = 0,
    ) -> None:
        arguments = [cluster.system, ",".join(cluster.endpoints), f"bench/{name}"]
        arguments += [str(count), str(grace_s)]
        command: Command = [cluster.programs / "holders-go", *arguments]
        self.process = spawn(stack, command, cluster.variables("worker"))
        self.first_lock = f"bench/{name}-0"
        self.answer()

    def send(self, order: str) -> None:
        print(order, file=self.process.stdin)

    def answers_within(self, seconds: float) -> bool:
        assert self.process.stdout
        return bool(select.select([self.process.stdout], [], [], seconds)[0])

    def answer(self, timeout_s: float = TIMEOUT_S) -> float:
        assert self.process.stdout
        if not self.answers_within(timeout_s):
            raise RuntimeError(f"the holders have not answered for {timeout_s} s")
        if not (line := self.process.stdout.readline()):
            raise RuntimeError("the process of the holders has ended")
        return float(line)

    def lost(self) -> int:
        self.send("lost")
        return int(self.answer())

    def acquire_new(self) -> float:
        """Returns the seconds until a lock with a new name is granted."""
        self.send(f"acquire {next(NAMES)}")
        return self.answer()
