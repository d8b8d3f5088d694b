"""Runs pdoc on the Python library, and writes to the directory given as the argument."""

import re
import sys
import warnings
from pathlib import Path
from types import ModuleType
from typing import Any
from unittest.mock import patch

import pdoc

LIBRARY = Path(__file__).resolve().parents[2] / "clients/python"
MODULES = ["plumeria", "plumeria.sql", "plumeria.testing", "plumeria.pytest_plugin", "plumeria.otel"]


def load_stub() -> None:
    """Replaces the native module with its stub, which has the types and docstrings and needs no build."""
    stub = (LIBRARY / "plumeria/_native.pyi").read_text()
    native = sys.modules["plumeria._native"] = ModuleType("plumeria._native")
    vars(native).update(VERSION="")
    # The stub's imports from the package would otherwise form a cycle.
    exec(re.sub(r"(?m)^from plumeria", "lazy from plumeria", stub), vars(native))


def members(owner: pdoc.doc.Class) -> list[pdoc.doc.Doc[Any]]:
    """Includes the members from private base classes, which pdoc would leave out."""
    return [member for member in owner.members.values() if member.taken_from[0].startswith("plumeria")]


if __name__ == "__main__":
    sys.path.insert(0, str(LIBRARY))
    load_stub()
    # pdoc warns about each inherited attribute that has only an annotation.
    warnings.filterwarnings("ignore", "Cannot determine where")
    # Python looks in the wrong file for the source of a class that sets its own __module__.
    warnings.filterwarnings("ignore", "Error parsing source code")
    pdoc.render.configure(docformat="google", show_source=False)
    with patch.multiple(pdoc.doc.Class, own_members=property(members), inherited_members={}):
        pdoc.pdoc(*MODULES, output_directory=Path(sys.argv[1]))
