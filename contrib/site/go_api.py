"""Turns the output of `go doc -all` into Markdown, from stdin to stdout.

gomarkdoc would leave out the methods of unexported embedded types, such as Guard.Token.
"""

import re
import sys
import textwrap

# A declaration's continuation lines start with a tab or a bracket, and its comment lines start with spaces.
DECLARATION = re.compile(r"(?m)^((?:func|type|var|const) .*(?:\n+[\t})].*)*)")
NAME = re.compile(r"(?:func|type) (?:\((?:\w+ )?\*?(\w+).*?\) )?(\w+)")


def page(output: str) -> str:
    first, rest = output.split("\n", 1)
    package, statement = first.split(" // ")
    overview, *sections = re.split(r"(?m)^(CONSTANTS|VARIABLES|FUNCTIONS|TYPES)$", rest)
    parts = [f"# Go {package}", f"```go\n{statement}\n```", overview]
    for heading, section in zip(sections[::2], sections[1::2], strict=True):
        parts.append(f"## {heading.title()}")
        _, *items = DECLARATION.split(section)
        for declaration, comment in zip(items[::2], items[1::2], strict=True):
            if name := NAME.match(declaration):
                level = "####" if heading == "TYPES" and declaration.startswith("func") else "###"
                parts.append(f"{level} {'.'.join(filter(None, name.groups()))}")
            parts += [f"```go\n{declaration}\n```", textwrap.dedent(comment)]
    return "\n\n".join(parts).expandtabs(4)


if __name__ == "__main__":
    print(page(sys.stdin.read()))
