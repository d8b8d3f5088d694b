"""The scripts of the comparison. Each runs with `set -e`, calls `step` once, and writes its results to `out`."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Script:
    name: str
    text: str
    # The tools that it needs, beyond those on every Linux system. "root" means that it needs the root user.
    needs: str = ""
    # Whether it uses features that dash lacks.
    is_bash: bool = False
    # Names of the processes that it leaves running in other sessions, and in its own.
    daemons: str = ""
    leftovers: str = ""
    # Its exit status after SIGINT or SIGTERM, if the signal does not kill it.
    handles_signals_with: int | None = None
    # The same, for a script in which only the last program handles these signals. In that case only bash waits for the
    # program, and only after SIGINT.
    program_handles_signals_with: int | None = None
    # Whether it fails with a status that counts as an abort.
    fails_by_abort: bool = False
    # Whether its step runs in a process group that a trial's signals do not reach.
    has_own_group: bool = False
    # Whether another process holds the lock initially.
    must_wait: bool = False
    # A command that normalizes its results for comparison after it exits.
    report: str = ""


PG_START = """$AS_SERVER sh -ec 'cp -a "$FIXTURES/database/pg" pg; pg_ctl -s -D pg -l pg.log -o "-k $PWD" start'"""
TOFU = """cat > main.tf <<'END'
resource "terraform_data" "first" {}
resource "terraform_data" "second" {
  depends_on = [terraform_data.first]
  provisioner "local-exec" { command = "exec step" }
}
END
tofu apply -auto-approve -no-color > tofu.log 2>&1"""
# OpenTofu kills its provisioner at an unpredictable moment.
TOFU_REPORT = """rm -f out/step signals/step
grep -c 'Two interrupts' tofu.log > out/second-signal; grep -c '"first"' terraform.tfstate > out/state"""

SCRIPTS = [
    Script("one program", "exec step"),
    Script("three steps", "echo built > out/log; step; echo switched >> out/log"),
    Script("lock in use", "step", must_wait=True),
    Script("pg_ctl", f"{PG_START}; step", "pg_ctl", daemons="postgres"),
    Script(
        "ssh with ControlPersist",
        'ssh -nF "$FIXTURES/ssh_config" host echo remote > out/log; FAILURE=255 step',
        "ssh sshd",
        daemons="ssh",
    ),
    Script("tmux", "tmux -S socket -f /dev/null new -d 'sleep 600'; FAILURE=127 step", "tmux", daemons="tmux"),
    Script(
        "gzip in a process substitution",
        "step; seq 5000 | tee >(exec > out/copy.gz; sleep 0.3; gzip -n) | sha256sum > out/sum",
        is_bash=True,
    ),
    Script("OpenTofu", TOFU, "tofu", program_handles_signals_with=1, report=TOFU_REPORT),
    Script(
        "log through tee", "exec > >(trap '' INT TERM; tee out/log); echo a; await out/log; step; echo b", is_bash=True
    ),
    Script("cleanup of 5 s", "CLEANUP=5 step; echo next > out/log"),
    Script(
        "cleanup that starts programs",
        """sh -c 'trap "sleep 5.2 && echo clean > out/log; trap - TERM; kill $$" TERM; step'; echo next > out/log""",
    ),
    Script("temporary folder", "mkdir out/tmp; trap 'rmdir out/tmp' EXIT; step"),
    Script("rollback in a trap", "trap 'echo back > out/log; exit 3' INT TERM; step", handles_signals_with=3),
    Script("graceful stop", "trap 'echo stop > out/log; exit 0' INT TERM; step || exit", handles_signals_with=0),
    Script("trap that dies by its signal", "trap 'echo int > out/log; trap - INT; kill -INT $$' INT; step || exit"),
    Script(
        "cold backup that restarts its server",
        "trap 'sleep 0.5; setsid -f sleep 600' EXIT; trap 'exit 1' INT TERM; step",
        daemons="sleep",
        handles_signals_with=1,
    ),
    Script("parallel jobs", "step a & step b & await a.ready b.ready; step; wait"),
    Script("notification in the background", "step; (sleep 0.3; echo sent > out/mail) &"),
    Script("chain of background jobs", "step; (sleep 0.1; (sleep 0.1; (sleep 0.1; echo 3 > out/log) &) &) &"),
    Script("pipeline", "set -o pipefail; step a | { await a.ready; step; }", is_bash=True),
    Script("closed pipe", "{ yes || echo $? > out/status; } | head -n 1 > out/log; step"),
    Script("named pipe", "step; mkfifo fifo; (sleep 0.1; sort > out/sorted) < fifo & seq 1000 > fifo"),
    Script("coprocess", 'step; coproc { sort > out/sorted; }; seq 1000 >&"${COPROC[1]}"', is_bash=True),
    Script("xargs", "printf '%s\\n' 'step a' 'await a.ready; step' | xargs -d '\\n' -P 2 -n 1 sh -c"),
    Script("find", "find out -maxdepth 0 -exec sh -c 'exec step' {} +"),
    Script("tar through a pipe", "mkdir in; seq 999 > in/a; tar cz -C in a | tar xz -C out; step"),
    Script("git", "git init -q repo; git -C repo status -s > out/log; step || git -C /nonexistent pull", "git"),
    Script("low priority", "nice -n 1 nohup env FAILURE=1 step > log"),
    Script("question", 'read -r answer || answer=none; echo "$answer" > out/answer; step'),
    Script("inherited state", "{ umask; ulimit -n; env --list-signal-handling true 2>&1; cat <&7; } > out/log; step"),
    Script("second lock", "$INNER sh -ec 'setsid -f sleep 600; step'; echo next > out/log", daemons="sleep"),
    Script("loop with a second lock", "set +e; for n in 1 2; do $INNER step; echo $n >> out/log; done"),
    Script("ssh-agent", "ssh-agent -a agent > /dev/null; step", "ssh-agent", daemons="ssh-agent"),
    Script(
        "start-stop-daemon",
        'start-stop-daemon -Sbmp "$PWD/pid" -x /bin/sleep -- 600; step',
        "start-stop-daemon",
        daemons="sleep",
    ),
    Script("server below su", "su nobody -s /bin/sh -c 'nohup sleep 600 > log &'; step", "root", daemons="sleep"),
    Script("server with nohup", "(trap '' INT; nohup sleep 600 > log &); step", leftovers="sleep"),
    Script("timeout that expires", "timeout -s INT 0.1 sleep 9 || echo $? > out/log; step"),
    Script(
        "step in its own session",
        "case $ENDING in SIGTERM*) export CLEANUP=4; esac; setsid -fw step; echo next > out/log",
        has_own_group=True,
    ),
    Script("daemon and a timeout", "setsid -f sleep 600; FAILURE=124 step", daemons="sleep", fails_by_abort=True),
    Script("program that interrupts itself", "step || kill -INT $$"),
]
