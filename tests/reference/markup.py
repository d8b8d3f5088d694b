"""Turns plain help text into Markdown."""

import re
import textwrap

from help_text import unwrap

# The parts of a sentence that the user types.
CODE = re.compile(
    r"""
      (?<!\w)['`](?P<quoted>[^'`]+)['`](?!\w)
    | (?<![^\s(]) (?:
        --[a-z][\w-]* (?:\ [$0][\w$]*)?     # a flag
      | [\w.]+\ =\ (?:"\S*"|\S*[^\s.,])     # a line of TOML
      | (?: [^\s(]*(?:[_=@*$\[]|\w:[A-Z/])  # a word with special characters
          | ~?/[\w.]                        # a path
        ) (?:\S*[^\s.,:;)])?
    )
    """,
    re.VERBOSE,
)


def inline(text: str) -> str:
    """Formats commands, flags and variables as code, and escapes the rest."""
    text, result, end = unwrap(text), "", 0
    for match in CODE.finditer(text):
        result += f"{escape(text[end : match.start()])}`{match['quoted'] or match[0]}`"
        end = match.end()
    return result + escape(text[end:])


def escape(text: str) -> str:
    return re.sub(r"[\\`*_<>\[\]~&$#]", r"\\\g<0>", text)


def sentence(text: str) -> str:
    """clap drops the last full stop of a text."""
    return inline(text) + ("" if text.endswith((".", ":")) else ".")


def fenced(language: str, text: str) -> str:
    return f"```{language}\n{text}\n```"


def table(header: tuple[str, str], rows: list[tuple[str, str]]) -> str:
    lines = ["| " + " | ".join(cell.replace("|", r"\|") for cell in row) + " |" for row in [header, *rows]]
    return "\n".join([lines[0], "|---|---|", *lines[1:]])


def blocks(paragraph: str) -> list[str]:
    """Converts a paragraph of prose, whose indented lines are a list, a table or shell commands."""
    parts = re.split(r"((?:^  .*\n?)+)", paragraph, flags=re.MULTILINE)
    return [indented(part) if part.startswith("  ") else inline(part) for part in parts if part]


def indented(text: str) -> str:
    text = textwrap.dedent(text).strip()
    items = re.split(r"\n(?! )", text)
    if text.startswith("- "):
        return "\n".join(map(inline, items))
    if re.search(r"^(lockctl|lock-server|yfs) ", text, re.MULTILINE):
        return fenced("sh", "\n".join(map(example, items)))
    rows = [(f"`{term}`", inline(meaning)) for term, meaning in (item.split("  ", 1) for item in items)]
    return table(("status" if text[0].isdigit() else "name", "meaning"), rows)


def example(text: str) -> str:
    """Turns the explanation in the second column into a comment, so that the reader can copy the command."""
    command, *explanation = re.split(r"(?<=\S)  |\n {20}", text, maxsplit=1)
    return "  # ".join([command, *map(unwrap, explanation)])
