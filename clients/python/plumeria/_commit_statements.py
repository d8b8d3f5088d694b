"""Classifies SQL statements for `_commit_order`."""

import re
from collections.abc import Iterator
from typing import Literal, NamedTuple

_FLAGS = re.IGNORECASE | re.DOTALL
_KEYWORD = re.compile(r"(?:[\s(]|/\*.*?\*/|--[^\n]*)*+(\w*)", _FLAGS)
# A statement and its semicolon. Dialects disagree on the meaning of \, $ and #.
_UP_TO_SEMICOLON = re.compile(
    r"""(?:/\*.*?\*/|--[^\n]*|'[^'\\]*'|"[^"\\]*"|[^;'"\\$#])*+(?:;|\Z)""", _FLAGS
)
# In MariaDB, these statements wrap other statements.
_ENCLOSING = re.compile(r"SET\s+STATEMENT\b|BEGIN\s+NOT\s+ATOMIC\b", _FLAGS)
_WRITTEN_TABLE = re.compile(
    r"\b(?:UPDATE|INTO|FROM|TRUNCATE(?:\s+TABLE)?)\s+([^\s(,]+)", _FLAGS
)
_WRITE_IN_WITH = re.compile(
    r"[()]\s*(?:INSERT\s+INTO|MERGE\s+INTO|DELETE\s+FROM|UPDATE)\s+([^\s(]+)", _FLAGS
)
_READ_TABLES = re.compile(r"\b(?:FROM|JOIN)\s+([^\s(),;]+)", _FLAGS)
_LOCKING_READ = re.compile(r"\b(?:FOR\s+(?:UPDATE|SHARE)|IN\s+SHARE\s+MODE)\b", _FLAGS)

# Dialects in which TRUNCATE commits the transaction.
_TRUNCATE_COMMITS = ("mysql", "mariadb", "oracle")

type _Kind = Literal[
    "read", "write", "unknown", "savepoint", "release", "rollback", "no-data"
]
_KINDS: dict[str, _Kind] = {
    "SELECT": "read",
    "WITH": "read",
    "INSERT": "write",
    "UPDATE": "write",
    "DELETE": "write",
    "MERGE": "write",
    "REPLACE": "write",
    "TRUNCATE": "write",
    "SAVEPOINT": "savepoint",
    "RELEASE": "release",
    "ROLLBACK": "rollback",
    # Like a rollback, this leaves nothing for the framework's own commit.
    "COMMIT": "rollback",
    # A procedure may write, but we cannot tell from the text.
    "CALL": "read",
    "BEGIN": "no-data",
    "START": "no-data",
    "SET": "no-data",
    "RESET": "no-data",
    "SHOW": "no-data",
    "USE": "no-data",
    "PRAGMA": "no-data",
}


class Statement(NamedTuple):
    kind: _Kind
    # The table being written, or the name of a savepoint.
    target: str = ""
    # The SQL text, if this is a read.
    sql: str = ""

    def may_access_data(self) -> bool:
        return self.kind in ("read", "write", "unknown")


def parse(sql: object, dialect: str, driver: object) -> Iterator[Statement]:
    """Yields the statements in one call, up to the first that may access data.

    Finding the end of that statement would take a full parser. `sql` can be anything
    that the `driver` connection accepts.
    """
    if isinstance(sql, bytes | bytearray):
        sql = sql.decode(errors="replace")
    elif hasattr(sql, "as_string"):
        # psycopg's `Composed` quotes its parts as the connection would.
        sql = sql.as_string(driver)
    if not isinstance(sql, str):
        yield Statement("unknown")
        return
    position = 0
    while position < len(sql):
        statement, position = _parse_next(sql, position, dialect)
        yield statement


def _parse_next(sql: str, position: int, dialect: str) -> tuple[Statement, int]:
    """Returns the next statement, and the position at which to continue parsing."""
    word = _KEYWORD.match(sql, position)
    assert word is not None, "the pattern matches an empty string"
    keyword = word[1].upper()
    start = word.start(1)
    end = len(sql)
    if start == end or sql[start] == ";":
        return Statement("no-data"), start + 1
    kind = _KINDS.get(keyword, "unknown")
    if keyword == "TRUNCATE" and dialect in _TRUNCATE_COMMITS:
        return Statement(_KINDS["COMMIT"]), end
    if kind == "write":
        table = _WRITTEN_TABLE.search(sql, start)
        return Statement(kind, _unquoted(table[1]) if table else ""), end
    if keyword == "WITH" and (table := _WRITE_IN_WITH.search(sql, start)):
        return Statement("write", _unquoted(table[1])), end
    if kind == "read":
        return Statement(kind, sql=sql[start:]), end
    if kind == "unknown" or _ENCLOSING.match(sql, start):
        return Statement("unknown"), end

    if sql.find(";", start) >= 0:
        if (text := _UP_TO_SEMICOLON.match(sql, start)) is None:
            return Statement("unknown"), end
        end = text.end()
    last_word = sql[start:end].rstrip(";").split()[-1]
    return Statement(kind, _unquoted(last_word)), end


def tables_read_by(sql: str) -> list[str]:
    return [_unquoted(table) for table in _READ_TABLES.findall(sql)]


def is_locking_read(sql: str) -> bool:
    return _LOCKING_READ.search(sql) is not None


def _unquoted(name: str) -> str:
    return name.strip('"`;')
