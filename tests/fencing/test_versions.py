"""An adapter that uses a library's internals states its highest supported version."""

import importlib
import json
import pkgutil
import re
from collections.abc import Iterator

import pytest

from holders import ROOT
from plumeria import _sql_versions as versions
from plumeria.sql import UnsafeTransaction, fenced
from plumeria.testing import FakeHeld

SPRING = "clients/java/spring-boot-starter/src/main/java/org/example/plumeria/spring"
NPM_NAMES = {"postgres.js": "postgres", "Drizzle": "drizzle-orm"}


def highest_in_node() -> dict[str, str]:
    source = (ROOT / "clients/node/lib/sql-versions.js").read_text()
    return dict(re.findall(r"^  '?([\w.]+)'?: '([\d.]+)',$", source, re.MULTILINE))


def test_the_manual_has_the_highest_versions_of_the_errors() -> None:
    page = (ROOT / "docs/reference/fences.md").read_text()
    section = page.partition("### Highest supported versions")[2].partition("###")[0]
    rows = "\n".join(line for line in section.splitlines() if line.startswith("|"))
    documented = dict(re.findall(r"([\w.]+)`? (\d[\d.]*)", rows))

    java = (ROOT / SPRING / "FencedTransactions.java").read_text()
    in_errors = dict(re.findall(r"(Hibernate) up to version ([\d.]*\d)", java))
    in_errors |= highest_in_node()
    for package, (highest, *_) in versions._HIGHEST.items():
        in_errors[versions._OLDEST[package][0]] = highest
    assert documented == in_errors


def test_the_highest_versions_in_node_are_the_tested_ones() -> None:
    package = json.loads((ROOT / "clients/node/sqltest/package.json").read_text())
    for library, highest in highest_in_node().items():
        tested = package["dependencies"][NPM_NAMES.get(library, library.lower())]
        assert f"{tested}.".startswith(f"{highest}."), library


@pytest.fixture
def unchecked() -> Iterator[None]:
    """Makes the library check each version again."""
    versions._check_package.cache_clear()
    yield
    versions._check_package.cache_clear()


@pytest.mark.usefixtures("unchecked")
@pytest.mark.parametrize("package", versions._HIGHEST)
def test_a_newer_library_is_rejected_only_if_its_internals_have_changed(
    package: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if package == "django":
        # Other tests configure Django for the whole process.
        backend = importlib.import_module("django.db.backends.dummy.base")
        django_db = importlib.import_module("django.db")
        monkeypatch.setattr(django_db, "connection", backend.DatabaseWrapper({}))
    highest, *internals = versions._HIGHEST[package]
    db = type("Connection", (), {"__module__": package})()
    monkeypatch.setattr(importlib.import_module(package), "__version__", "99.0")
    versions.check_version(db)

    versions._check_package.cache_clear()
    module, _, path = internals[0].partition(":")
    monkeypatch.delattr(pkgutil.resolve_name(module), path.partition(".")[0])
    with pytest.raises(UnsafeTransaction, match=f"up to version {highest},"):
        with fenced(db, FakeHeld("a")):
            pytest.fail("the block has run")
