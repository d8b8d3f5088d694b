"""The servers, programs and files that the scripts use. The trials find them through the environment."""

import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

from launcher import Members, free_ports, spawn, until

IS_ROOT = os.geteuid() == 0
# The servers of all trials share the tables of the databases, which they never open.
INITDB = """initdb -N -A trust --wal-segsize=1 pg; mv pg/base .; ln -s "$PWD/base" pg/
printf '%s\\n' "listen_addresses=''" autovacuum=off fsync=off shared_buffers=1MB >> pg/postgresql.conf"""


def has(need: str) -> bool:
    return IS_ROOT if need == "root" else shutil.which(need) is not None


def start_sshd(directory: Path, port: int) -> subprocess.Popen[bytes]:
    key, log = directory / "key", directory / "sshd.log"
    subprocess.run(["ssh-keygen", "-qt", "ed25519", "-N", "", "-f", key], check=True)
    (directory / "sshd_config").write_text(
        f"ListenAddress 127.0.0.1:{port}\nHostKey {key}\nAuthorizedKeysFile {key}.pub\nStrictModes no\nPidFile none\n"
        f"PasswordAuthentication no\nKbdInteractiveAuthentication no\nMaxStartups 100\nSetEnv HOME={directory}\n"
    )
    (directory / "ssh_config").write_text(
        f"HostName 127.0.0.1\nPort {port}\nIdentityFile {key}\nBatchMode yes\nKexAlgorithms curve25519-sha256\n"
        "StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\n"
        "ControlMaster auto\nControlPath socket\nControlPersist 10m\n"
    )
    command = [str(shutil.which("sshd")), "-Def", str(directory / "sshd_config")]
    if IS_ROOT:
        # As root, sshd would need a user and a directory on the host, so root gets a different uid in these namespaces.
        (directory / "passwd").write_text("root:*:1000:1000::/:/bin/sh\n")
        prepare = 'mount --bind passwd /etc/passwd; exec unshare --map-user=1000 --map-group=1000 "$@"'
        command = ["unshare", "--mount", "sh", "-ec", prepare, "sh", *command]
    server = spawn(command, log)
    until(lambda: "listening" in log.read_text() or server.poll() is not None, "the start of sshd")
    assert server.poll() is None, log.read_text()
    return server


@contextlib.contextmanager
def prepared() -> Iterator[None]:
    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as stack:
        directory = Path(name)
        directory.chmod(0o755)
        for program, text in {
            "step": f"#!{sys.executable} -IS\n" + Path(__file__).with_name("step.py").read_text(),
            "await": '#!/bin/sh\nfor file; do until [ -e "$file" ]; do sleep 0.05; done; done\n',
        }.items():
            (directory / program).write_text(text)
            (directory / program).chmod(0o755)
        path = [name, os.environ["PATH"], "/usr/sbin"]
        path += map(str, Path("/usr/lib/postgresql").glob("*/bin"))
        member_port, ssh_port = free_ports(2)
        members = Members(directory, [member_port])
        as_server = "setpriv --reuid 65534 --regid 65534 --clear-groups" if IS_ROOT else ""
        stack.enter_context(mock.patch.dict(os.environ, clear=True))
        os.environ.update(PATH=":".join(path), HOME=name, FIXTURES=name, AS_SERVER=as_server, TERM="xterm")
        members.launch(1, "lock-server", dict(os.environ))
        stack.callback(members.kill)
        os.environ.update(LOCK_ENDPOINTS=members.endpoints, LOCK_CONFIG="/dev/null")
        subprocess.run(["lockctl", "run", "--wait", "1m", "first", "--", "true"], check=True)
        if has("pg_ctl"):
            (directory / "database").mkdir()
            if IS_ROOT:
                os.chown(directory / "database", 65534, 65534)
            subprocess.check_output([*as_server.split(), "sh", "-ec", INITDB], cwd=directory / "database")
        if has("sshd"):
            stack.callback(start_sshd(directory, ssh_port).kill)
        yield
