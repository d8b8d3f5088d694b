"""Runs a page's `console` blocks in a single Bash process, in an empty directory, against a new cluster.

- A line that begins with `$ ` is a command, and a backslash continues it. The lines below it are its output.
- Numbers, durations, hexadecimal ids, host and user names, and column widths may differ.
- A command may fail only if it prints something, or if `echo $?` follows. That status must be exact.
- Each `./program` is a stand-in, which prints `[output of ./program ARGUMENTS]`.
- After `lockctl run ... -- ./program &`, the next command starts when that job holds its lock or waits for it. The job
  runs until `kill %1` or the end of the page. The output of a background job is ignored.
- The cluster has one member, or three if the page calls `lockctl status` or `lockctl members`.
"""

import re
import shutil
from dataclasses import dataclass
from pathlib import Path

from launcher import TIMEOUT, spawn
from servers import clean_environment
from shown_output import USER, matches

HERE = Path(__file__).parent
SHOW_STATUS = "echo $?"


@dataclass
class Step:
    command: str
    output: str


def steps_of(samples: list[str]) -> list[Step]:
    steps = []
    for sample in samples:
        for text in re.split(r"^ *\$ ", sample, flags=re.MULTILINE)[1:]:
            command, output = text.replace("\\\n", "").split("\n", 1)
            steps.append(Step(command, output))
    return steps


def differences(steps: list[Step], directory: Path) -> list[str]:
    """Runs the steps in a new `directory`. Describes each step whose result differs from the page."""
    run(steps, directory)
    found = []
    for index, step in enumerate(steps):
        output = (directory / f"{index}.output").read_text()
        status = int((directory / f"{index}.status").read_text())
        if step.command.endswith("&"):
            is_correct = status == 0
        elif step.command == SHOW_STATUS:
            is_correct = output.strip() == step.output.strip()
        else:
            shows_status = index + 1 < len(steps) and steps[index + 1].command == SHOW_STATUS
            fails_silently = status != 0 and not output and not shows_status
            is_correct = matches(step.output, output) and not fails_silently
        if not is_correct:
            found.append(f"$ {step.command}\nThe page has:\n{step.output}It exits with {status}, and prints:\n{output}")
    return found


def run(steps: list[Step], directory: Path) -> None:
    """Leaves the files INDEX.output and INDEX.status of each step in `directory`."""
    home = directory / "home"
    home.mkdir(parents=True)
    script = "".join(script_of(step.command, index) for index, step in enumerate(steps))
    for program in set(re.findall(r"(?<![\w.])\./([\w.-]+)", script)):
        shutil.copy(HERE / "stand-in", home / program)
    (directory / "script").write_text((HERE / "session.sh").read_text() + script + "exit 0\n")

    members = 3 if re.search(r"lockctl (status|members)", script) else 1
    command = ["lock-server", "dev", f"--replicas={members}", "--base-port=0", "--exec=cd && exec bash ../script"]
    variables = clean_environment(
        HOME=str(home),
        USER=USER,
        RESULTS=str(directory),
        TZ="UTC",
        LOCK_CONFIG="/dev/null",
        LOCK_SERVER_ALLOW_VOLATILE="true",
    )
    with spawn(command, directory / "log", env=variables) as cluster:
        try:
            assert cluster.wait(TIMEOUT) == 0, (directory / "log").read_text()
        finally:
            cluster.terminate()


def script_of(command: str, index: int) -> str:
    if re.fullmatch(r"lockctl run .*\./.*&", command):
        command = f'STARTED_FILE="$RESULTS/{index}.started" {command} await_job {index}'
    return f'{{ {command}\n}} &> "$RESULTS/{index}.output"\nrecord_status {index}\n'
