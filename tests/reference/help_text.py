"""Reads the commands of a binary from its `--help`, as clap prints it."""

import re
import subprocess
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

# The lists that clap writes. A heading for a group of flags must begin with "Options".
LIST = re.compile(r"^(Commands|Arguments|Options[\w ]*):\n((?: .*\n|\n)+)", re.MULTILINE)
# A list entry. Its continuation lines are indented by more than six spaces.
ENTRY = re.compile(r"^ {2,6}(\S+(?: \S+)*)(.*\n(?: {7}.*\n|\n)*)", re.MULTILINE)
NOTE = re.compile(r"\s*\[(default|env|alias|possible values): ([^\]]*)\]")


@dataclass
class Argument:
    """A flag or a positional argument."""

    # Such as "-v, --verbose", "--wait <TIME>" or "[NAME]...".
    syntax: str
    paragraphs: list[str]
    # The keys are those of NOTE.
    notes: dict[str, str]
    is_global: bool

    @property
    def name(self) -> str:
        flag = re.search(r"--[\w-]+", self.syntax)
        return flag[0] if flag else self.syntax.strip("<>[].")


@dataclass
class Command:
    # Includes the binary name, as in "lockctl members add".
    name: str
    about: list[str]
    usage: str
    # The paragraphs below the flags, with their line breaks.
    details: list[str]
    arguments: list[Argument] = field(default_factory=list)
    subcommands: list[Command] = field(default_factory=list)

    def descendants(self) -> Iterator[Command]:
        for command in self.subcommands:
            yield command
            yield from command.descendants()


def read(binary: Path, *words: str) -> Command:
    """Returns the command with these words, and all commands below it."""
    # Without environment variables or a terminal, the help is the same on every machine.
    text = subprocess.check_output(
        [binary, *words, "--help"], env={}, stdin=subprocess.DEVNULL, stderr=subprocess.STDOUT, encoding="utf-8"
    )
    about, rest = text.split("\n\nUsage: ", 1)
    usage, rest = rest.split("\n\n", 1)
    command = Command(
        name=" ".join([binary.name, *words]),
        about=[unwrap(part) for part in paragraphs(about)],
        usage=re.sub(r"\n +", "\n", usage),
        details=paragraphs(LIST.sub("", rest)),
    )
    for heading, entries in LIST.findall(rest):
        for syntax, description in ENTRY.findall(entries):
            if syntax == "help":
                continue
            if heading == "Commands":
                command.subcommands.append(read(binary, *words, syntax))
            elif not description.strip():
                raise SystemExit(f"{command.name}: {syntax} has no help text")
            else:
                is_global = heading == "Options of all commands" or syntax == "-h, --help"
                command.arguments.append(argument(syntax, description, is_global))
    return command


def argument(syntax: str, description: str, is_global: bool) -> Argument:
    # Each line with a dash describes one possible value.
    description = textwrap.dedent(description).replace("\n- ", "\n\n- ")
    text = "\n\n".join(map(unwrap, paragraphs(description)))
    return Argument(syntax, paragraphs(NOTE.sub("", text)), dict(NOTE.findall(text)), is_global)


def paragraphs(text: str) -> list[str]:
    return [part for part in re.split(r"\n *\n", text.strip()) if part]


def unwrap(text: str) -> str:
    return " ".join(text.split())
