"""Every library contains the statements in spec/fence.sql."""

import re

import pytest

from holders import ROOT

# The source files of each library, and the dialects that it supports.
LIBRARIES = {
    "python": ("plumeria/*.py", ("postgresql", "mysql", "sqlite")),
    "node": ("lib/**/*js", ("postgresql", "mysql", "sqlite")),
    "go": ("*.go", ("postgresql", "mysql", "sqlite")),
    "java": ("client/src/main/**/*.java", ("postgresql", "mysql", "sqlite")),
    "rust": ("src/**/*.rs", ("postgresql",)),
}
# Statements that not every API needs, each with a fragment that shows it is in use.
OPTIONAL = {
    "postgresql.create_in_schema": ".plumeria_fences (",
    "mysql.find": "AS found",
    "mysql.outermost": "_read_only",
}


def statements() -> dict[str, str]:
    source = (ROOT / "spec/fence.sql").read_text()
    parts = re.split(r"^-- name: (\S+).*", source, flags=re.MULTILINE)[1:]
    return {
        name: re.sub("--.*", "", text).strip().removesuffix(";")
        for name, text in zip(parts[::2], parts[1::2], strict=True)
    }


def normal(text: str) -> str:
    """Strips formatting, and normalizes placeholders and the quoting of literals."""
    text = re.sub(r"\$\d|:[a-z]+\b", "?", text).replace("`", '"')
    return re.sub(r'[\s\\]|"\s*\+\s*"', "", text)


@pytest.mark.parametrize("language", LIBRARIES)
def test_the_library_statements_match_the_source(language: str) -> None:
    pattern, dialects = LIBRARIES[language]
    texts = [path.read_text() for path in (ROOT / "clients" / language).glob(pattern)]
    (copy,) = [text for text in texts if "txid_current_if_assigned" in text]
    wanted = {
        name: f"[\"']{re.escape(normal(statement))}[\"']"
        for name, statement in statements().items()
        if name.startswith(dialects) and OPTIONAL.get(name, "") in copy
    }
    assert "postgresql.raise" in wanted
    assert [name for name in wanted if not re.search(wanted[name], normal(copy))] == []
