"""Debian hosts that boot with systemd. They need the namespaces and the cgroup that the script `isolate` creates."""

import functools
import itertools
import os
import shlex
import subprocess
import threading
import unittest
from collections.abc import Callable
from pathlib import Path

from builds import CHECKOUT, PROGRAMS, TARGET
from launcher import until
from shown_output import assert_shown

# The script `download` fills this directory.
CACHE = TARGET / "hosts"
# The script `isolate` creates this directory for each worker.
WORK = Path(os.environ.get("HOSTS_WORK", CACHE))
PACKAGES = Path(os.environ.get("PACKAGES", PROGRAMS / "packages")).absolute()
ROOT = CACHE / "host"
DEADLINE_SECONDS = 300
# systemd-nspawn's exit status when its host asks to reboot.
REBOOT = 133
# The user that can log in to each host with ssh, and use sudo there.
ADMIN = "admin"
NUMBERS = itertools.count()

FIRST_BOOT = f"""
useradd --create-home --shell /bin/bash --password '*' {ADMIN}
echo '{ADMIN} ALL=(ALL:ALL) NOPASSWD: ALL' > /etc/sudoers.d/{ADMIN}
echo 'StrictHostKeyChecking no\nLogLevel QUIET' > /etc/ssh/ssh_config.d/hosts.conf
install -d -o {ADMIN} /home/{ADMIN}/.ssh
install -o {ADMIN} -m 600 /etc/ssh/ssh_host_ed25519_key /home/{ADMIN}/.ssh/id_ed25519
install -o {ADMIN} /etc/ssh/ssh_host_ed25519_key.pub /home/{ADMIN}/.ssh/authorized_keys
"""


def local(script: str) -> str:
    """Runs shell commands outside the hosts."""
    return subprocess.run(["bash", "-ec", script], check=True, capture_output=True, text=True).stdout


def nspawn(directory: Path, *flags: str) -> list[str]:
    """Returns a command that starts the root directory's own systemd-nspawn in a new cgroup."""
    (loader,) = ROOT.glob("usr/lib/*-linux-gnu/ld-linux*")
    cgroup = Path(f"/sys/fs/cgroup/host-{next(NUMBERS)}")
    cgroup.mkdir()
    return [
        *("sh", "-c", f'echo $$ > {cgroup}/cgroup.procs && exec "$@"', "sh"),
        *(str(loader), "--library-path", f"{loader.parent}:{loader.parent}/systemd", f"{ROOT}/usr/bin/systemd-nspawn"),
        *(f"--directory={directory}", "--register=no", "--keep-unit", "--link-journal=no", "--console=read-only"),
        *("--private-users=1048576:65536", "--private-users-ownership=chown", "--resolv-conf=off", "--timezone=off"),
        *flags,
    ]


@functools.cache
def prepare() -> str | None:
    """Prepares the namespaces for hosts. Returns the step that this machine does not allow, if any."""
    try:
        local("""
            mount -t tmpfs run /run
            mount -t sysfs -o ro sysfs /sys
            mount -t cgroup2 cgroup2 /sys/fs/cgroup
            ip link add br0 up type bridge
        """)
        # The first start transfers ownership of the root directory's files to the hosts' users.
        local(shlex.join(["flock", f"{CACHE}/lock", *nspawn(ROOT, "--network-bridge=br0", "true")]))
        mount_copy(WORK / "probe")
    except subprocess.CalledProcessError as error:
        return " ".join(error.stderr.split())
    return None


def mount_copy(directory: Path) -> None:
    """Mounts a writable copy of the root directory as `directory`/root."""
    local(f"""
        mkdir {shlex.quote(str(directory))} && cd "$_"
        mkdir root changes work
        chown --reference {shlex.quote(str(ROOT))} changes
        mount -t overlay -o lowerdir={shlex.quote(str(ROOT))},upperdir=changes,workdir=work overlay root
    """)


def wait_until(what: str, condition: Callable[[], object]) -> None:
    until(condition, what, 0.5, DEADLINE_SECONDS)


class Host:
    """The host 10.0.0.NUMBER. It sees the checkout as /checkout, and the packages as /packages."""

    def __init__(self, number: int, *flags: str) -> None:
        self.number, self.name = number, f"h{number}"
        self.directory = WORK / f"{self.name}-{next(NUMBERS)}"
        self.flags = [
            *("--boot", f"--machine={self.name}", "--network-bridge=br0"),
            *(f"--bind-ro={CHECKOUT}:/checkout", f"--bind-ro={PACKAGES}:/packages", *flags),
        ]
        self.process: subprocess.Popen[bytes] | None = None
        self.thread = threading.Thread()
        mount_copy(self.directory)
        # Container engines cannot keep their layers on an overlay.
        for engine in ("containers", "containerd", "kubelet"):
            local(f"install -d -o {ROOT.stat().st_uid} -g {ROOT.stat().st_gid} '{self.directory / engine}'")
            self.flags.append(f"--bind={self.directory / engine}:/var/lib/{engine}")
        local(f"""
            cd '{self.directory}/root/etc'
            : > machine-id
            : > resolv.conf
            echo {self.name} > hostname
            echo '127.0.0.1 localhost\n10.0.0.{number} {self.name}' > hosts
            echo '[Match]\nName=host0\n[Network]\nAddress=10.0.0.{number}/24\nLinkLocalAddressing=no' \
                > systemd/network/10-host0.network
            cd systemd/system
            rm -f */containerd.service */podman* */netavark* timers.target.wants/*
            chroot ../../.. systemctl enable systemd-networkd
        """)

    def switch_on(self) -> None:
        """Starts booting. `wait_for_boot` waits for the boot to finish."""

        def run() -> None:
            with (self.directory / "console").open("a") as log:
                while True:
                    command = nspawn(self.directory / "root", *self.flags)
                    self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
                    if self.process.wait() != REBOOT:
                        return

        self.thread = threading.Thread(target=run, daemon=True)
        self.thread.start()

    def wait_for_boot(self) -> None:
        def is_up() -> bool:
            assert self.thread.is_alive(), (self.directory / "console").read_text()
            return self.succeeds("systemctl is-active ssh && ip route | grep 10.0.0.0/24")

        wait_until(f"{self.name} has booted", is_up)

    def boot(self) -> None:
        self.switch_on()
        self.wait_for_boot()

    def reboot(self) -> None:
        before = self.process
        self.succeeds("systemctl reboot")
        wait_until(f"{self.name} has shut down", lambda: self.process is not before)
        self.wait_for_boot()

    def power_off(self) -> None:
        """Begins an orderly shutdown. `wait_until_off` waits for it."""
        self.succeeds("systemctl poweroff")

    def wait_until_off(self) -> None:
        wait_until(f"{self.name} is off", lambda: not self.thread.is_alive())

    def crash(self) -> None:
        """Kills all processes at once. Unlike a power failure, this keeps the writes that were not flushed."""
        while self.thread.is_alive():
            if init := self.init():
                subprocess.run(["bash", "-c", f"kill -KILL {init}"], capture_output=True)
            self.thread.join(0.5)

    def cut_off(self) -> None:
        local(f"ip link set vb-{self.name} nomaster")

    def reconnect(self) -> None:
        local(f"ip link set vb-{self.name} master br0")

    def remove(self) -> None:
        self.crash()
        local(f"ip link delete vb-{self.name} || true; umount '{self.directory}/root'; rm -rf '{self.directory}'")

    def init(self) -> int | None:
        """Returns the process id of the host's systemd, if it is running."""
        try:
            pid = self.process.pid if self.process else 0
            children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
            return next((int(it) for it in children if Path(f"/proc/{it}/comm").read_text() == "systemd\n"), None)
        except OSError:
            return None

    def attempt(self, script: str, user: str = "root") -> tuple[int, str]:
        """Runs shell commands in the user's home directory, stopping at the first failure. Returns the status and all
        output.
        """
        if not (init := self.init()):
            return 255, f"{self.name} is off"
        command = [
            *("nsenter", "--all", f"--target={init}", "/usr/bin/setpriv", f"--reuid={user}", f"--regid={user}"),
            *("--init-groups", "--reset-env", "timeout", str(DEADLINE_SECONDS), "bash", "-euo", "pipefail", "-c"),
            f"cd; [[ ! -e .variables ]] || . .variables\n{script}",
        ]
        # Use a file, because a daemon started by the commands would keep a pipe open.
        with (output := WORK / f"output-{next(NUMBERS)}").open("a") as file:
            output.chmod(0o666)
            status = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file).returncode
        text = output.read_text(errors="replace")
        output.unlink()
        return status, text

    def run(self, script: str, user: str = "root") -> str:
        status, text = self.attempt(script, user)
        assert status == 0, f"status {status} on {self.name}: {script}\n{text}"
        return text

    def fails(self, script: str, user: str = "root") -> str:
        status, text = self.attempt(script, user)
        assert status != 0, f"no failure on {self.name}: {script}\n{text}"
        return text

    def succeeds(self, script: str, user: str = "root") -> bool:
        return self.attempt(script, user)[0] == 0

    def eventually(self, script: str, user: str = "root") -> None:
        wait_until(f"on {self.name}: {script}", lambda: self.succeeds(script, user))

    def write(self, path: str, text: str) -> None:
        self.run(f"mkdir -p $(dirname {path}); printf %s {shlex.quote(text)} > {path}")

    def export(self, assignment: str, user: str = "root") -> None:
        """Sets a variable for the user's later commands."""
        self.run(f"echo export {shlex.quote(assignment)} >> .variables", user)

    def install(self, packages: str = "new/plumeria_*.deb") -> None:
        self.run(f"cd /packages; DEBIAN_FRONTEND=noninteractive apt install --yes ./{packages}")


class Case(unittest.TestCase):
    """A test that uses hosts. It prints the tail of their journals, which pytest shows on failure."""

    def setUp(self) -> None:
        if refusal := prepare():
            self.skipTest(refusal)
        self.hosts: dict[int, Host] = {}
        self.addCleanup(self.remove_hosts)

    def add_hosts(self, *numbers: int, flags: tuple[str, ...] = ()) -> list[Host]:
        added = {number: Host(number, *flags) for number in numbers}
        self.hosts |= added
        for host in added.values():
            host.switch_on()
        for host in added.values():
            host.wait_for_boot()
            host.run(FIRST_BOOT)
        return list(added.values())

    def expect_shown(self, page: str, after: str, printed: str) -> None:
        """Compares output with the block after these words in docs/operate. The test continues after a mismatch."""
        with self.subTest(page=page, after=after):
            assert_shown(f"operate/{page}", after, printed)

    def remove_hosts(self) -> None:
        for host in self.hosts.values():
            journal = host.attempt("journalctl --lines 25 --no-hostname | cut -c 8-400")[1]
            print(f"\n== {host.name}\n{journal}", flush=True)
            host.remove()
