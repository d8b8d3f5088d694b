"""Checks the samples of the README, and of all pages except the internals and the generated help.

Samples in a programming language are tested by the files in TESTS. In all other samples, `lockctl` and `lock-server`
must accept their arguments, and some shell samples also run here. test_pages.py runs the `console` samples. The rest
need root, other hosts or a build, or are tested with their feature.
"""

import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

from builds import CHECKOUT
from samples import find_samples, samples
from servers import clean_environment

# The languages of commands, configuration and output.
COMMANDS = "sh|console|text|ini|nginx|toml|yaml"
PROGRAMS = ("lockctl", "lock-server")
PAGES = ["README.md"] + [
    str(page.relative_to(CHECKOUT))
    for page in sorted(CHECKOUT.glob("docs/**/*.md"))
    if page.parent.name not in ("internals", "commands")
]

# For each page, the files that test its samples in each language.
TESTS = {
    "README.md": {"python": "clients/python/tests/test_leaders.py"},
    "docs/tutorial.md": {"python": "clients/python/tests/test_leaders.py"},
    "docs/clients/python.md": {"python": "clients/python/tests/test_guide.py"},
    "docs/clients/contract.md": {"python": "clients/python/tests/test_guide.py"},
    "docs/clients/node.md": {"js": "clients/node/tests/guide.test.mjs"},
    "docs/clients/http.md": {"php": "lockctl/tests/commands/http/samples.rs"},
    "docs/clients/go.md": {"go": "clients/go/plumeriatest/guide_test.go"},
    "docs/clients/java.md": {
        "java": "clients/java/tests/src/test/java/org/example/plumeria/SamplesTest.java",
        "kotlin": "clients/java/kotlintest/src/test/kotlin/CoroutinesTest.kt",
    },
    "docs/clients/rust.md": {"rust": "clients/rust/tests/library/guide.rs"},
    "docs/guides/background-jobs.md": {"python": "tests/queues/test_guide.py"},
    "docs/guides/coming-from-redis.md": {"python": "tests/queues/test_move.py", "js": "tests/queues/test_move.py"},
    "docs/guides/fencing.md": {"python": "tests/fencing/recipes.py", "sql": "tests/fencing/test_recipes.py"},
    "docs/guides/fencing-stores.md": {"python": "tests/fencing/recipes.py"},
    "docs/guides/observing.md": {"python": "clients/python/tests/test_listener.py"},
    "docs/guides/outages.md": {"python": "clients/python/tests/test_guide.py"},
    "docs/guides/recovery-groups.md": {"rust,no_run": "tests/src/lib.rs"},
    "docs/guides/testing.md": {"python": "tests/fencing/test_rolled_back.py"},
    "docs/reference/fences.md": {
        "sql": "tests/fencing/test_table.py",
        "python": "tests/fencing/test_fenced.py",
        "js": "tests/fencing/test_libraries.py",
    },
    "docs/reference/libraries.md": {"python": "clients/python/tests/test_guide.py"},
    "docs/reference/schedules.md": {"python": "clients/python/tests/test_guide.py"},
    "docs/journal.md": {"rust,no_run": "lock-journal/src/lib.rs"},
}

# Creates each `./program` of the script in $0, runs the script, and stops what it has left in the background.
RUNNER = r"""
    for program in $(grep -oE '\./[a-z.-]+' <<< "$0"); do
        printf '#!/bin/sh\necho ran "$0" "$@"\n' > "$program"
        chmod +x "$program"
    done
    trap 'jobs -p | xargs -r kill -KILL' EXIT
    eval "$0"
"""


def test_the_samples_in_each_programming_language_have_a_test() -> None:
    assert set(TESTS) <= set(PAGES)
    for page in PAGES:
        known = find_samples(page, COMMANDS)
        for language, test in TESTS.get(page, {}).items():
            assert (CHECKOUT / test).exists()
            known += samples(page, language)
        untested = [text for text in find_samples(page) if text not in known]
        assert not untested, f"test these samples of {page}, and add the test to TESTS"


def test_the_samples_have_valid_arguments() -> None:
    checked = 0
    for page in PAGES:
        lines = [line for text in find_samples(page, COMMANDS) for line in command_lines(text)]
        for call in (call for line in lines for call in calls_in(line)):
            # With `--help` at the end, a binary checks its subcommand, flags and values, and does nothing else.
            done = subprocess.run([*call, "--help"], capture_output=True, text=True)
            assert done.returncode == 0, f"{page}: {call}: {done.stderr}"
            checked += 1
    assert checked >= 40


def test_the_snapshot_samples_of_the_backup_page_run(tmp_path: Path) -> None:
    script = "".join(text for text in samples("docs/operate/backup.md", "sh") if "snapshot" in text)
    assert "plumeria.backup" in run_beside_a_member(replaced(script, "/backup/", ""), tmp_path)


def test_the_samples_of_the_operation_reference_run(tmp_path: Path) -> None:
    script = "".join(samples("docs/reference/operation.md", "sh"))
    # Sockets in the script's directory replace the fixed ports.
    script = replaced(script, "127.0.0.1:710", "unix:/proc/$$/cwd/")
    script = replaced(script, "lockctl run", "lockctl --connect-timeout 1m run")
    assert "mine\n" in run_beside_a_member(script, tmp_path)


def test_the_commands_of_the_tutorial_print_what_it_says(tmp_path: Path) -> None:
    script = "".join(samples("docs/tutorial.md", "sh"))
    # A reader can see when the holder has started, but a busy machine may need more than a second.
    script = script.replace("sleep 1\n", "until lockctl locks | grep -q report; do sleep 0.1; done\n")
    output = run_dev(["--restart", "--exec", f"set -e\n{script}"], tmp_path)
    for text in ("my turn, with token", "still locked", "the lease has ended"):
        assert text in output
    assert "a second holder" not in output


def replaced(script: str, old: str, new: str) -> str:
    assert old in script, f"no sample has {old!r}"
    return script.replace(old, new)


def run_beside_a_member(script: str, directory: Path) -> str:
    options = ["--replicas=1", "--exec", 'exec bash -ec "$RUNNER" "$SCRIPT"']
    return run_dev(options, directory, RUNNER=RUNNER, SCRIPT=script, LOCK_SERVER_ALLOW_VOLATILE="true")


def run_dev(options: list[str], directory: Path, **variables: str) -> str:
    done = subprocess.run(
        ["lock-server", "dev", "--base-port=0", *options],
        cwd=directory,
        env=clean_environment(LOCK_CONFIG=os.devnull, **variables),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
    )
    output = done.stdout + done.stderr
    assert done.returncode == 0, output
    return output


def command_lines(sample: str) -> list[str]:
    """Leaves out the sample's output, in which a message can mention a binary."""
    lines = [line.lstrip() for line in sample.replace("\\\n", " ").splitlines()]
    if sample.lstrip().startswith("$ "):
        return [line for line in lines if line.startswith("$ ")]
    return [line for line in lines if not line.startswith(("lockctl: ", "lock-server: "))]


def calls_in(line: str) -> Iterator[list[str]]:
    """Finds the calls of `lockctl` and `lock-server`, and replaces each variable with an example value."""
    line = line.split("# ")[0].replace(", ", " ").replace("$LIST", "1=127.0.0.1:1").replace("$MAX_LEASE", "15s")
    words = line.split()
    if words[:2] == ["cargo", "install"]:
        return
    for index, word in enumerate(words):
        program = re.split(r"[=(\[']", word)[-1].removeprefix("/usr/bin/")
        if program in PROGRAMS:
            yield [program, *arguments_in(words[index + 1 :])]


def arguments_in(words: list[str]) -> list[str]:
    """Returns the arguments up to the end of the call, or up to the command that it runs."""
    values = []
    for word in words:
        if word in ("--", "--exec") or word[0] in "|&;><":
            break
        values.append("1" if "$" in word else word.rstrip(")]"))

    arguments = []
    for index, part in enumerate(re.split("['\"]", " ".join(values))):
        is_quoted = index % 2 == 1
        if is_quoted and part:
            arguments.append(part)
        else:
            arguments += part.split()
    # After a second lock name, `lockctl run` assumes that `--help` belongs to a command.
    if "--all" in arguments:
        return arguments[: arguments.index("--all") + 2]
    return arguments
