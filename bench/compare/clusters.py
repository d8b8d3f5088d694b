"""Starts the lock services on loopback."""

import contextlib
import json
import os
import shutil
import signal
import socket
import ssl
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Iterator, Sequence
from pathlib import Path

MEMBERS = 3
START_TIMEOUT_S = 60
# Variables such as LOCK_ENDPOINTS would point the binaries at another cluster.
VARIABLES = {k: v for k, v in os.environ.items() if not k.startswith("LOCK_")}
# Earlier versions ignore this variable, but would reject the flag.
MEMBER_VARIABLES = VARIABLES | {"LOCK_SERVER_AUTO_INIT": "true"}
RULES = """[[rule]]
client = "*"
prefix = "bench/"
may = ["acquire", "list"]
quota = { sessions = 1000, lock-entries = 100_000, watches = 100, marks = 1000 }
"""

Command = Sequence[str | Path]


def guarded(command: Command) -> Command:
    """Makes the kernel kill the process when this script exits."""
    return ["setpriv", "--pdeathsig", "KILL", *command]


def spawn(
    stack: contextlib.ExitStack, command: Command, variables: dict[str, str]
) -> subprocess.Popen[str]:
    """Starts a process with line-based I/O. It is stopped when the stack closes."""
    pipe = subprocess.PIPE
    process = subprocess.Popen(
        guarded(command), env=variables, stdin=pipe, stdout=pipe, text=True, bufsize=1
    )
    stack.enter_context(process)
    stack.callback(process.kill)
    return process


def free_ports() -> Iterator[int]:
    """Ports below the ephemeral port range."""
    while True:
        for port in range(20_000 + os.getpid() % 100 * 100, 32_000):
            with socket.socket() as probe:
                try:
                    probe.bind(("127.0.0.1", port))
                except OSError:
                    continue
            yield port


PORTS = free_ports()


def addresses(count: int) -> list[str]:
    return [f"127.0.0.1:{next(PORTS)}" for _ in range(count)]


def ask(endpoint: str, question: bytes) -> str:
    """Returns everything a server sends before it closes the connection."""
    host, port = endpoint.split(":")
    with socket.create_connection((host, int(port)), timeout=2) as connection:
        connection.sendall(question)
        return connection.makefile().read()


@contextlib.contextmanager
def http_service(
    lockctl: Path, endpoints: str, variables: dict[str, str]
) -> Iterator[str]:
    """Runs `lockctl serve`, and yields its address."""
    [address] = addresses(1)
    flags = [f"--listen={address}", f"--endpoints={endpoints}"]
    serve = guarded([lockctl, "--config=/dev/null", "serve", *flags])
    # Older versions reject the flag --trust-local, but ignore its variable.
    variables = variables | {"LOCK_TRUST_LOCAL": "true"}
    with subprocess.Popen(serve, env=variables, stdout=subprocess.PIPE) as service:
        try:
            if not (service.stdout and service.stdout.readline()):
                raise RuntimeError("the service does not start")
            yield address
        finally:
            service.kill()


class Cluster:
    """A fresh cluster. Exiting the context stops it and removes its data."""

    # The name by which the workers know this system.
    system: str

    def __init__(self, data: Path, size: int = MEMBERS) -> None:
        self.directory = tempfile.TemporaryDirectory(prefix="cluster-", dir=data)
        self.dir = Path(self.directory.name)
        self.endpoints = addresses(size)
        self.members: list[subprocess.Popen[bytes]] = []
        self.primary = 0

    def command(self, member: int) -> Command:
        raise NotImplementedError

    def find_primary(self) -> int | None:
        """Returns the primary's index if all members are up."""
        raise NotImplementedError

    def variables(self, identity: str) -> dict[str, str]:
        """The environment variables for a client."""
        return VARIABLES

    def for_clients(self, fails: bool) -> list[str]:
        """Addresses for a client. `fails` is true if the primary is going to fail."""
        primary = self.endpoints[self.primary]
        return [e for e in self.endpoints if e != primary] if fails else [primary]

    def start(self, member: int) -> subprocess.Popen[bytes]:
        with (self.dir / f"{member}.log").open("w") as log:
            command = guarded(self.command(member))
            return subprocess.Popen(
                command, env=MEMBER_VARIABLES, stdout=log, stderr=log
            )

    def __enter__(self) -> Cluster:
        with contextlib.ExitStack() as stack:
            stack.push(self)
            for member in range(len(self.endpoints)):
                (self.dir / str(member)).mkdir(exist_ok=True)
                self.members.append(self.start(member))
            self.wait()
            stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        for member in self.members:
            member.kill()
            member.wait()
        self.directory.cleanup()

    def wait(self) -> None:
        """Waits until all members are up, and records which is the primary."""
        end = time.monotonic() + START_TIMEOUT_S
        while time.monotonic() < end and all(m.poll() is None for m in self.members):
            with contextlib.suppress(OSError):
                if (primary := self.find_primary()) is not None:
                    self.primary = primary
                    return
            time.sleep(0.05)
        logs = "\n".join(log.read_text()[-1000:] for log in self.dir.glob("*.log"))
        raise RuntimeError(f"{self.system} does not serve. Its logs end with:\n{logs}")

    def cpu_us(self) -> list[float]:
        """CPU time that each member has used."""
        # The ID of a process's CPU clock, as in clock_getcpuclockid(3).
        return [time.clock_gettime(~m.pid << 3 | 2) * 1e6 for m in self.members]


class Plumeria(Cluster):
    """Default settings. A secure cluster has TLS, access rules and quotas."""

    system = "plumeria"

    def __init__(self, data: Path, programs: Path, secure: bool = False) -> None:
        super().__init__(data)
        self.programs, self.secure = programs, secure
        if secure:
            (self.dir / "rules.toml").write_text(RULES)
            names = [f"--member={member + 1}" for member in range(MEMBERS)]
            names += ["--client=worker", "--client=greedy"]
            command: Command = [programs / "lock-server", "certs", self.dir, *names]
            subprocess.run(command, check=True, capture_output=True)

    def command(self, member: int) -> Command:
        members = ",".join(f"{i + 1}={e}" for i, e in enumerate(self.endpoints))
        flags = [f"--id={member + 1}", f"--cluster={members}"]
        flags += [f"--data-dir={self.dir}/{member}"]
        if self.secure:
            own = self.dir / f"member-{member + 1}"
            flags += [f"--tls-cert={own}.crt", f"--tls-key={own}.key"]
            flags += [f"--tls-ca={self.dir}/ca.crt"]
            flags += [f"--access-rules={self.dir}/rules.toml"]
        return [self.programs / "lock-server", *flags]

    def variables(self, identity: str) -> dict[str, str]:
        files = {"CERT": f"{identity}.crt", "KEY": f"{identity}.key", "CA": "ca.crt"}
        tls = {f"LOCK_TLS_{key}": str(self.dir / file) for key, file in files.items()}
        return VARIABLES | tls if self.secure else VARIABLES

    def for_clients(self, fails: bool) -> list[str]:
        return self.endpoints[self.primary :] + self.endpoints[: self.primary]

    def lockctl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command: Command = [self.programs / "lockctl", "--json", "--config=/dev/null"]
        command = [*command, f"--endpoints={','.join(self.endpoints)}", *arguments]
        variables = self.variables("worker")
        return subprocess.run(command, env=variables, capture_output=True, text=True)

    def find_primary(self) -> int | None:
        status = self.lockctl("status")
        view = None if status.returncode else json.loads(status.stdout)["view"]
        return view["primary"] - 1 if view and len(view["in_sync"]) == MEMBERS else None


class Valkey(Cluster):
    """The setups:

    - `alone`: one server, without persistence.
    - `replicas`: the same with two replicas.
    - `waits`: two replicas. All flush each write, and clients wait for a replica.
    - `redlock`: three independent servers, which flush each write.
    """

    def __init__(self, data: Path, peers: Path, setup: str) -> None:
        super().__init__(data, 1 if setup == "alone" else MEMBERS)
        self.server, self.setup = peers / "valkey/bin/valkey-server", setup
        self.system = "valkey-waits" if setup == "waits" else "valkey"
        self.replicas = MEMBERS - 1 if setup in ("replicas", "waits") else 0

    def command(self, member: int) -> Command:
        host, port = self.endpoints[member].split(":")
        flags = ["--bind", host, "--port", port, "--dir", f"{self.dir}/{member}"]
        flags += ["--save", "", "--repl-diskless-sync-delay", "0"]
        if self.setup in ("waits", "redlock"):
            # `hz` makes WAITAOF time out promptly.
            flags += ["--appendonly", "yes", "--appendfsync", "always", "--hz", "100"]
        if member and self.replicas:
            flags += ["--replicaof", *self.endpoints[0].split(":")]
        return [self.server, *flags]

    def for_clients(self, fails: bool) -> list[str]:
        return self.endpoints[:1] if self.setup == "replicas" else self.endpoints

    def find_primary(self) -> int | None:
        infos = "".join(ask(e, b"INFO\r\nQUIT\r\n") for e in self.endpoints)
        is_ready = infos.count("state=online") == self.replicas
        is_ready &= infos.count("master_link_status:up") == self.replicas
        return 0 if is_ready and "aof_rewrite_in_progress:1" not in infos else None


class Etcd(Cluster):
    system = "etcd"
    scheme = "http"
    tls: ssl.SSLContext | None = None

    def __init__(self, data: Path, peers: Path) -> None:
        super().__init__(data)
        self.server, self.peers = peers / "etcd37/etcd", addresses(MEMBERS)

    def command(self, member: int) -> Command:
        client = f"{self.scheme}://{self.endpoints[member]}"
        peer = f"{self.scheme}://{self.peers[member]}"
        members = ",".join(f"{i}={self.scheme}://{a}" for i, a in enumerate(self.peers))
        flags = [f"--name={member}", f"--data-dir={self.dir}/{member}"]
        flags += [f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
        flags += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
        return [self.server, *flags, f"--initial-cluster={members}"]

    def request(self, endpoint: str, path: str, body: bytes | None = None) -> bytes:
        https = urllib.request.HTTPSHandler(context=self.tls)
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}), https)
        url = f"{self.scheme}://{endpoint}{path}"
        with direct.open(url, body, timeout=2) as answer:
            return bytes(answer.read())

    def find_primary(self) -> int | None:
        leads = []
        for endpoint in self.endpoints:
            metrics = self.request(endpoint, "/metrics")
            if b"\netcd_server_has_leader 1" not in metrics:
                return None
            leads.append(b"\netcd_server_is_leader 1" in metrics)
        return leads.index(True) if any(leads) else None


class PostgreSQL(Cluster):
    """One server, which flushes each commit."""

    system = "postgresql"

    def __init__(self, data: Path) -> None:
        super().__init__(data, 1)
        debian = sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"))
        if not (server := shutil.which("postgres") or (debian and debian[-1])):
            raise RuntimeError("cannot find `postgres`; install PostgreSQL")
        self.programs = Path(server).resolve().parent
        self.as_user: Command = []
        # PostgreSQL refuses to run as root. A change of user clears the death signal.
        if os.geteuid() == 0:
            shutil.chown(self.dir, "nobody")
            self.as_user = ["setpriv", "--reuid=nobody", "--pdeathsig=KILL"]
        flags = [f"-D{self.dir}/0", "-Ubench", "-Atrust", "--no-locale", "--no-sync"]
        initdb = [*self.as_user, self.programs / "initdb", "-EUTF8", *flags]
        subprocess.run(initdb, check=True, capture_output=True, cwd=self.dir)

    def command(self, member: int) -> Command:
        host, port = self.endpoints[member].split(":")
        flags = [f"-D{self.dir}/0", f"-h{host}", f"-p{port}", "-k", ""]
        # The default is too small for listing 10,000 locks.
        flags += ["--max_locks_per_transaction=256"]
        return [*self.as_user, self.programs / "postgres", *flags]

    def find_primary(self) -> int | None:
        url = f"postgresql://bench@{self.endpoints[0]}/postgres"
        ready = subprocess.run([self.programs / "pg_isready", "--quiet", "-d", url])
        return None if ready.returncode else 0

    def __exit__(self, *error: object) -> None:
        # SIGKILL would leave its other processes and its shared memory behind.
        for member in self.members:
            member.send_signal(signal.SIGQUIT)
            member.wait()
        super().__exit__(*error)


class ZooKeeper(Cluster):
    """Uses the values from ZooKeeper's sample configuration and start script."""

    system = "zookeeper"

    def __init__(self, data: Path, peers: Path) -> None:
        super().__init__(data)
        self.jars = peers / "zookeeper/*"
        self.peers = [f"{address}:{next(PORTS)}" for address in addresses(MEMBERS)]

    def command(self, member: int) -> Command:
        data, (host, port) = self.dir / str(member), self.endpoints[member].split(":")
        lines = ["tickTime=2000", "initLimit=10", "syncLimit=5", f"dataDir={data}"]
        lines += [f"clientPortAddress={host}", f"clientPort={port}"]
        lines += [f"server.{i + 1}={address}" for i, address in enumerate(self.peers)]
        (data / "zoo.cfg").write_text("\n".join([*lines, "admin.enableServer=false"]))
        (data / "myid").write_text(str(member + 1))
        main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
        return ["java", "-Xmx1000m", "-cp", self.jars, main, data / "zoo.cfg"]

    def find_primary(self) -> int | None:
        answers = [ask(endpoint, b"srvr") for endpoint in self.endpoints]
        leads = ["Mode: leader" in answer for answer in answers]
        serves = any(leads) and all("Mode: " in answer for answer in answers)
        return leads.index(True) if serves else None
