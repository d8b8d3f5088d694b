"""Detects a transaction that uses a lock, but commits after its release.

The next holder could then read stale rows. Hooks in Django and SQLAlchemy record the
locks under which each statement runs, and the commit checks that they are still held. A
release therefore never waits or fails, and a transaction that rolls back is never
checked. The native module's `acquisitions.rs` records the acquisitions and releases.
"""

import contextlib
import sys

from plumeria import _commit_django, _commit_sqlalchemy

_INSTALLERS = {
    "django.db": _commit_django.install,
    "sqlalchemy": _commit_sqlalchemy.install,
}
_patched_modules: set[str] = set()


def watch_frameworks() -> None:
    """Installs the hooks for the frameworks that the application has imported."""
    for module, install in _INSTALLERS.items():
        if module in sys.modules and module not in _patched_modules:
            # The module can be a stub, as in a documentation build.
            with contextlib.suppress(ImportError, AttributeError, TypeError):
                install()
            _patched_modules.add(module)
