"""Real servers on loopback addresses. Each function removes its server's data."""

import contextlib
import glob
import json
import os
import shutil
import signal
import subprocess
import tempfile
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from launcher import TIMEOUT as TIMEOUT
from launcher import Members, free_ports, spawn, until


class Missing(Exception):
    """A required binary is not installed."""


def find(*names: str, directories: tuple[str, ...] = ("/usr/sbin",)) -> str:
    path = os.pathsep.join([os.environ["PATH"], *directories])
    for name in names:
        if found := shutil.which(name, path=path):
            return found
    raise Missing(f"no {' or '.join(names)}")


def clean_environment(**variables: str) -> dict[str, str]:
    """The user's environment variables must not point a process at another server."""
    kept = ("PATH", "PYTHONPATH", "LD_LIBRARY_PATH")
    return {key: os.environ[key] for key in kept if key in os.environ} | variables


@contextlib.contextmanager
def _directory(name: str) -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix=f"plumeria-{name}-") as directory:
        yield Path(directory)


def _start(command: list[str], log: Path, **options: Any) -> subprocess.Popen[bytes]:
    return spawn(command, log, env=clean_environment(HOME=str(log.parent)), **options)


def _prepare(command: list[str], log: Path, **options: Any) -> None:
    if _start(command, log, **options).wait() != 0:
        raise RuntimeError(f"{command[0]} failed:\n{log.read_text()}")


@contextlib.contextmanager
def _serve(
    command: list[str],
    log: Path,
    probe: Callable[[], object],
    stop: int = signal.SIGKILL,
    **options: Any,
) -> Iterator[None]:
    """Runs a server. It is ready when `probe` raises no exception."""
    process = _start(command, log, **options)

    def is_ready() -> bool:
        if process.poll() is not None:
            raise RuntimeError(f"{command[0]} ended:\n{log.read_text()}")
        with contextlib.suppress(Exception):
            probe()
            return True
        return False

    try:
        until(is_ready, command[0])
        yield
    finally:
        process.send_signal(stop)
        process.wait()


@contextlib.contextmanager
def postgresql() -> Iterator[str]:
    """Returns the URL of an empty database."""
    import psycopg

    server = find("postgres", directories=tuple(glob.glob("/usr/lib/postgresql/*/bin")))
    initdb = str(Path(server).resolve().with_name("initdb"))
    # PostgreSQL refuses to run as root.
    user = "nobody" if os.geteuid() == 0 else None
    with _directory("postgresql") as directory:
        if user:
            shutil.chown(directory, user)
        log, (port,) = directory / "log", free_ports(1)
        options = "-D data -U test -A trust -E UTF8 --no-locale --no-sync"
        _prepare([initdb, *options.split()], log, user=user)
        url = f"postgresql://test@127.0.0.1:{port}/postgres"
        command = [server, "-D", "data", "-F", "-h", "127.0.0.1", f"-p{port}", "-k", ""]

        def probe() -> None:
            psycopg.connect(url).close()

        with _serve(command, log, probe, signal.SIGQUIT, user=user):
            yield url


@contextlib.contextmanager
def pgbouncer(target: str) -> Iterator[str]:
    """Starts a transaction pool in front of the URL from `postgresql`. Returns the pool's URL."""
    import psycopg

    command = [find("pgbouncer"), "pgbouncer.ini"]
    command += ["--user=nobody"] if os.geteuid() == 0 else []
    with _directory("pgbouncer") as directory:
        (port,) = free_ports(1)
        settings = [
            "[databases]",
            f"* = host=127.0.0.1 port={urllib.parse.urlsplit(target).port} user=test",
            "[pgbouncer]",
            "listen_addr = 127.0.0.1",
            f"listen_port = {port}",
            "unix_socket_dir =",
            "auth_type = any",
            "pool_mode = transaction",
            # Consecutive transactions then use different connections to the server.
            "min_pool_size = 3",
            "server_round_robin = 1",
            "ignore_startup_parameters = extra_float_digits",
        ]
        (directory / "pgbouncer.ini").write_text("\n".join(settings))
        url = f"postgresql://test@127.0.0.1:{port}/postgres"
        with _serve(command, directory / "log", lambda: psycopg.connect(url).close()):
            yield url


@contextlib.contextmanager
def mysql(program: str) -> Iterator[dict[str, Any]]:
    """Starts `mysqld` or `mariadbd`. Returns the connection arguments."""
    import pymysql

    server = find(program)
    is_mariadb = b"MariaDB" in subprocess.check_output([server, "--version"])
    if is_mariadb and program == "mysqld":
        raise Missing("no mysqld of MySQL")
    with _directory(program) as directory:
        log, (port,) = directory / "log", free_ports(1)
        command = [server, "--no-defaults", f"--datadir={directory}/data"]
        command += ["--user=root"] if os.geteuid() == 0 else []
        command += ["--performance-schema=OFF", "--innodb-flush-log-at-trx-commit=0"]
        if is_mariadb:
            (directory / "data").mkdir()
            command += ["--skip-grant-tables"]
        else:
            _prepare([*command, "--initialize-insecure"], log)
            command += ["--mysqlx=OFF", "--skip-log-bin"]
            # The scenarios' proxy needs to read the statements.
            command += ["--tls-version="]
        command += [
            "--bind-address=127.0.0.1",
            f"--port={port}",
            f"--socket={directory}/s",
        ]
        address: dict[str, Any] = {"host": "127.0.0.1", "port": port, "user": "root"}

        def probe() -> None:
            with pymysql.connect(**address) as connection:
                connection.cursor().execute("CREATE DATABASE IF NOT EXISTS bank")

        with _serve(command, log, probe):
            yield address | {"database": "bank"}


@contextlib.contextmanager
def valkey() -> Iterator[str]:
    """Starts Valkey or Redis, and returns its URL."""
    import redis

    server = find("valkey-server", "redis-server")
    with _directory("valkey") as directory:
        (port,) = free_ports(1)
        url = f"redis://127.0.0.1:{port}"
        command = [server, "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
        with _serve(command, directory / "log", redis.from_url(url).ping):
            yield url


@contextlib.contextmanager
def seaweedfs() -> Iterator[dict[str, str]]:
    """Starts an S3 server with the bucket `bank`. Returns the variables for boto3."""
    command = [find("weed"), "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"]
    command += ["-master.peers=none", "-master.telemetry=false", "-volume.max=32"]
    command += ["-master.volumeSizeLimitMB=64", "-volume.minFreeSpace=0", "-filer"]
    command += ["-filer.localSocket=filer.sock", "-s3", "-s3.config=users.json"]
    command += ["-s3.port.iceberg=0", "-s3.localSocket=s3.sock"]
    parts, ports = ("master", "volume", "filer", "s3"), free_ports(8)
    http, grpc = (dict(zip(parts, ports[at::2], strict=True)) for at in (0, 1))
    for part in parts:
        command += [f"-{part}.port={http[part]}", f"-{part}.port.grpc={grpc[part]}"]
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def probe() -> None:
        direct.open(f"http://127.0.0.1:{http['s3']}/status", timeout=5).close()
        # Each filer directory under /buckets is a bucket.
        bucket = f"http://127.0.0.1:{http['filer']}/buckets/bank/"
        direct.open(urllib.request.Request(bucket, method="POST"), timeout=5).close()

    with _directory("s3") as directory:
        keys = [{"accessKey": "test", "secretKey": "test-secret"}]
        user = {"name": "test", "credentials": keys, "actions": ["Admin"]}
        (directory / "users.json").write_text(json.dumps({"identities": [user]}))
        try:
            with _serve(command, directory / "log", probe):
                yield {
                    "AWS_ENDPOINT_URL": f"http://127.0.0.1:{http['s3']}",
                    "AWS_ACCESS_KEY_ID": "test",
                    "AWS_SECRET_ACCESS_KEY": "test-secret",
                    "AWS_DEFAULT_REGION": "us-east-1",
                    "AWS_CONFIG_FILE": os.devnull,
                    "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
                    "AWS_EC2_METADATA_DISABLED": "true",
                    "NO_PROXY": "127.0.0.1",
                }
        finally:
            # There is no flag to relocate these sockets.
            for part, port in grpc.items():
                Path(f"/tmp/seaweedfs-{part}-grpc-{port}.sock").unlink(missing_ok=True)


@contextlib.contextmanager
def prometheus(rules: Path, target: int | None) -> Iterator[str]:
    """Scrapes the port `target` as job "shop", or receives OTLP. Returns its URL."""
    server = find("prometheus")
    usage = subprocess.run([server, "--help"], capture_output=True, text=True)
    flags = [] if target else ["--web.enable-otlp-receiver"]
    if not all(flag[2:] in usage.stdout + usage.stderr for flag in flags):
        raise Missing("no Prometheus 3, which receives OTLP")
    with _directory("prometheus") as directory:
        (port,) = free_ports(1)
        targets = [f"127.0.0.1:{target}"] if target else []
        job = {"job_name": "shop", "static_configs": [{"targets": targets}]}
        settings = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(rules)],
            "scrape_configs": [job],
        }
        (directory / "prometheus.yml").write_text(json.dumps(settings))
        url = f"http://127.0.0.1:{port}"
        command = [server, f"--web.listen-address=127.0.0.1:{port}"]
        command += ["--config.file=prometheus.yml", "--storage.tsdb.path=data", *flags]
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with _serve(command, directory / "log", lambda: direct.open(f"{url}/-/ready")):
            yield url


class LockCluster(Members):
    """Members that can lose their data and come back at the same addresses."""

    def start(self, *members: int, program: str = "lock-server") -> None:
        for member in members or self.addresses:
            self.launch(member, program, clean_environment(HOME=str(self.directory)))

    def terminate(self, member: int) -> None:
        """Stops a member cleanly, so that its disk has all its entries."""
        self.stop([member], signal.SIGTERM)

    def lose_all_data(self) -> None:
        self.kill()
        for member in self.addresses:
            shutil.rmtree(self.data(member))

    def restore(self, *flags: str, member: int = 1) -> None:
        """Creates the first member, without a backup."""
        command = ["lock-server", "restore", *self.flags(member), *flags]
        _prepare(command, self.directory / "log")

    def wait_until_all_are_in_sync(self) -> None:
        in_sync = f"{len(self.addresses)} of {len(self.addresses)} members in sync"
        until(lambda: in_sync in self.lockctl("status").stdout, "all members to be in sync")

    def lockctl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = ["lockctl", f"--endpoints={self.endpoints}", *arguments]
        environment = clean_environment(LOCK_CONFIG=os.devnull)
        return subprocess.run(command, env=environment, capture_output=True, text=True)

    def wait_until_ready(self) -> None:
        until(lambda: self.lockctl("status").returncode == 0, "the lock cluster")


@contextlib.contextmanager
def lock_cluster(size: int) -> Iterator[LockCluster]:
    with _directory("locks") as directory:
        cluster = LockCluster(directory, free_ports(size))
        try:
            cluster.start()
            cluster.wait_until_ready()
            yield cluster
        finally:
            cluster.kill()
