"""Generates the manual's command and settings pages from the binaries' help text."""

import argparse
import difflib
import re
from collections.abc import Iterator
from pathlib import Path

from help_text import Argument, Command, read
from markup import blocks, fenced, inline, sentence, table

CHECKOUT = Path(__file__).resolve().parents[2]
UPDATE = "tests/reference/update"
NOTICE = f"<!-- Generated from the help texts in the code. Edit those, and run {UPDATE}. -->"
LABELS = {"default": "Default", "possible values": "Possible values", "env": "Environment variable", "alias": "Alias"}
SEE_ALSO = {
    "lockctl": "See also the [shell guide](../../guides/shell.md) and [`lockctl` in depth](../lockctl.md).",
    "lock-server": "See also the [deployment guide](../../operate/deploy.md).",
    "yfs": "See also the [yfs guide](../../yfs.md).",
}
SETTINGS_INTRODUCTION = """\
A member is one [`lock-server`](commands/lock-server.md) process. You can give each setting as a flag, an environment \
variable or a key in the TOML file passed to `--config`, in that order of precedence. To validate a file, run \
`lock-server check-config FILE`. See the [Operations reference](operation.md#settings) for advice on choosing and \
changing values."""


def pages(binary: Path) -> dict[str, list[str]]:
    """Returns the blocks of each page of this binary, by its path in docs/reference."""
    root = read(binary)
    result, settings = {}, []
    if root.name == "lock-server":
        settings = [it for it in root.arguments if it.name not in ("--config", "--help", "--version")]
        result["settings.md"] = list(settings_page(settings))
    return result | {f"commands/{root.name}.md": list(commands_page(root, settings))}


def commands_page(root: Command, settings: list[Argument]) -> Iterator[str]:
    yield f"# {root.name} command reference"
    yield NOTICE
    yield f"This page contains the `--help` text for every `{root.name}` command. {SEE_ALSO[root.name]}"
    # Links to the flags that have already been described, because many flags are shared between commands.
    described = [(it, f"../settings.md#{it.name[2:]}") for it in settings]
    for command in [root, *root.descendants()]:
        yield from overview(command)
        arguments = [it for it in command.arguments if command is root or not it.is_global]
        for argument in arguments:
            if not argument.name.startswith("--"):
                yield f"**`{argument.name}`**: " + "\n\n".join(description(argument))
        flags = [it for it in arguments if it.name.startswith("--")]
        new = [it for it in flags if all(it != earlier for earlier, _ in described)]
        described += [(it, anchor(f"{command.name} {it.name}")) for it in new]
        if flags:
            links = [f"[`{it.name}`]({link})" for it in flags for known, link in described if known == it]
            yield f"**Flags**: {', '.join(links)}."
        for paragraph in command.details:
            if not any(is_about(paragraph, flag) for flag in new):
                yield from blocks(paragraph)
        for flag in new:
            yield from flag_section(root, command, flag)


def flag_section(root: Command, command: Command, flag: Argument) -> Iterator[str]:
    yield f"### `{command.name} {flag.name}`"
    facts = [f"Syntax: `{flag.syntax}`"] if flag.syntax != flag.name else []
    if others := [f"`{it.name}`" for it in root.descendants() if it is not command and flag in it.arguments]:
        facts.append("Applies to all commands" if flag.is_global else f"Also a flag of {', '.join(others)}")
    example = re.search(rf"(?m)^  ({command.name} (\S+ )*{flag.name}( \S+)*)$", "\n".join(command.details))
    if example and not example[1].endswith("|"):
        facts.append(f"Example: `{example[1]}`")
    yield from description(flag, *facts)
    yield from (block for paragraph in command.details if is_about(paragraph, flag) for block in blocks(paragraph))


def is_about(paragraph: str, flag: Argument) -> bool:
    return paragraph.startswith(f"With {flag.name}, ")


def overview(command: Command) -> Iterator[str]:
    yield f"## `{command.name}`"
    yield from map(sentence, command.about)
    yield fenced("text", command.usage)
    if command.subcommands:
        rows = [(f"[`{it.name.split()[-1]}`]({anchor(it.name)})", sentence(it.about[0])) for it in command.subcommands]
        yield table(("command", "purpose"), rows)


def settings_page(settings: list[Argument]) -> Iterator[str]:
    # A lock-server test checks that this file contains every key, with a valid value.
    example = (CHECKOUT / "lock-server/plumeria.toml.example").read_text()
    values = dict(re.findall(r"^#?([a-z-]+) = (.*)", example, re.MULTILINE))
    by_key = {it.name[2:]: it for it in settings}
    yield from ("# Server settings", NOTICE, SETTINGS_INTRODUCTION)
    yield ", ".join(f"[`{key}`](#{key})" for key in sorted(by_key))
    for key in sorted(by_key, key=list(values).index):
        yield f"## `{key}`"
        setting = by_key[key]
        yield from description(setting, f"Flag: `{setting.syntax}`", f"Example in the file: `{key} = {values[key]}`")


def description(argument: Argument, *further_facts: str) -> Iterator[str]:
    yield from map(sentence, argument.paragraphs)
    notes = [f"{label}: {inline(argument.notes[key])}" for key, label in LABELS.items() if key in argument.notes]
    if facts := [*notes, *further_facts]:
        yield "\n".join(f"- {fact}" for fact in facts)


def anchor(heading: str) -> str:
    return "#" + heading.replace(" ", "-")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=["check", "write"])
    parser.add_argument("binaries", nargs="+", type=Path)
    options = parser.parse_args()
    for binary in options.binaries:
        for name, parts in pages(binary.absolute()).items():
            page, new = CHECKOUT / "docs/reference" / name, "\n\n".join(parts) + "\n"
            if options.action == "write":
                page.write_text(new)
            elif (old := page.read_text() if page.exists() else "") != new:
                difference = "".join(difflib.unified_diff(old.splitlines(True), new.splitlines(True), "page", "help"))
                raise SystemExit(f"{page.relative_to(CHECKOUT)} is stale: run {UPDATE}\n{difference}")


if __name__ == "__main__":
    main()
