"""A cluster at the manual's addresses, and the ways in which clients can reach it."""

import re
import shutil
import socket
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

from clusters import MEMBERS, START_TIMEOUT_S, Command, Plumeria, guarded
from network import FRONT, PRIVATE, Host, shell

SAMPLES = Path(__file__).parents[2] / "tests/scripts/samples"
FORWARDING_PORT = 7121
# Connections through a load balancer. Each takes two descriptors, and a process may
# have only 20,000 on small systems.
SLOTS = 9_900


class RoutedCluster(Plumeria):
    """Its data is in memory, so that parallel runs do not wait for one disk."""

    def __init__(self, programs: Path, secure: bool, allows_spares: bool) -> None:
        super().__init__(PRIVATE, programs, secure)
        self.allows_spares = allows_spares
        rules = "[[rule]]\nclient = '*'\nmay = ['acquire', 'list']"
        (self.dir / "rules.toml").write_text(rules)
        self.host = Host("members", "10.0.0")
        self.endpoints = [f"10.0.0.{member + 1}:7101" for member in range(MEMBERS)]

    def command(self, member: int) -> Command:
        flags = [f"--forward-listen=10.0.0.{member + 1}:{FORWARDING_PORT}"]
        flags += [f"--metrics-listen=10.0.0.{member + 1}:7111", "--allow-volatile"]
        # Dozens of clusters run at a time.
        flags.append("--log-mib=16")
        if self.allows_spares:
            flags.append("--forward-spares")
        if not self.secure:
            flags.append("--insecure-listen-anywhere")
        return self.host.command(*super().command(member), *flags)


def direct(stack: ExitStack, cluster: RoutedCluster) -> str:
    """Like the other routes, it returns the endpoints for clients."""
    return ",".join(cluster.for_clients(fails=False))


def haproxy(stack: ExitStack, cluster: RoutedCluster) -> str:
    config = re.sub(r"maxconn \d+", f"maxconn {SLOTS}", code_block_from_manual("text"))
    (PRIVATE / "haproxy.cfg").write_text(config)
    start(stack, ["haproxy", "-db", "-f", PRIVATE / "haproxy.cfg"])
    return wait_for_port(FRONT, FORWARDING_PORT)


def nginx(stack: ExitStack, cluster: RoutedCluster) -> str:
    prefix = Path(shutil.which("nginx") or "").resolve().parents[1]
    module = prefix / "lib/nginx/modules/ngx_stream_module.so"
    head = f"load_module {module};\n" if module.exists() else ""
    head += "daemon off; master_process off; pid nginx.pid;\n"
    head += f"events {{ worker_connections {2 * SLOTS}; }}\n"
    (PRIVATE / "nginx.conf").write_text(head + code_block_from_manual("nginx"))
    start(stack, ["nginx", "-e", "stderr", "-p", PRIVATE, "-c", "nginx.conf"])
    return wait_for_port(FRONT, FORWARDING_PORT)


def tunnel(stack: ExitStack, cluster: RoutedCluster) -> str:
    """An SSH tunnel to a backup."""
    backup = f"10.0.0.{(cluster.primary + 1) % MEMBERS + 1}"
    key, users = PRIVATE / "key", PRIVATE / "passwd"
    shell(f"ssh-keygen -qt ed25519 -N '' -f {key}")
    # As root, sshd would need an account of its own. So root gets another number.
    users.write_text("root:*:1000:1000::/:/bin/sh\n")
    prepare = f"mount --bind {users} /etc/passwd"
    prepare += '; exec unshare --map-user=1000 --map-group=1000 "$@"'
    server = [str(shutil.which("sshd")), "-Def", "/dev/null", f"-h{key}", "-p2222"]
    server += [f"-oAuthorizedKeysFile={key}.pub", "-oStrictModes=no", "-oPidFile=none"]
    wrapper = ["unshare", "--mount", "sh", "-ec", prepare, "sh"]
    start(stack, cluster.host.command(*wrapper, *server))
    wait_for_port(backup, 2222)
    client = ["ssh", "-NF", "/dev/null", f"-i{key}", "-p2222", "-oBatchMode=yes"]
    client += ["-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null"]
    client += [f"-L{FRONT}:{FORWARDING_PORT}:{backup}:{FORWARDING_PORT}", backup]
    start(stack, client)
    return wait_for_port(FRONT, FORWARDING_PORT)


def code_block_from_manual(language: str) -> str:
    """The first block of this language on the page about load balancers."""
    command = [str(SAMPLES), "--first", "docs/operate/addresses.md", language]
    return subprocess.check_output(command, text=True)


def start(stack: ExitStack, command: Command) -> None:
    with (PRIVATE / "route.log").open("a") as log:
        process = subprocess.Popen(guarded(command), stdout=log, stderr=log)
    stack.enter_context(process)
    stack.callback(process.kill)


def wait_for_port(host: str, port: int) -> str:
    end = time.monotonic() + START_TIMEOUT_S
    while time.monotonic() < end:
        with socket.socket() as probe:
            if probe.connect_ex((host, port)) == 0:
                return f"{host}:{port}"
        time.sleep(0.05)
    log = (PRIVATE / "route.log").read_text()
    raise RuntimeError(f"nothing listens at {host}:{port}:\n{log}")
