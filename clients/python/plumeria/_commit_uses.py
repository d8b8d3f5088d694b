"""The locks that a transaction has used, for `_commit_order`."""

from typing import NamedTuple

from plumeria import _native
from plumeria._commit_statements import Statement
from plumeria._mistakes import BEFORE_COMMIT, report_transaction

RELEASED_TEMPLATE = (
    "a transaction {} under the lock, but the lock was released before the commit, so "
    "the next holder can miss its writes; "
)
# Maximum number of transactions that one context remembers.
_REMEMBERED_MAX = 16


def acquisitions_of_statement() -> list[_native.Held]:
    """The acquisitions covering the current code, unless they disable the check."""
    if acquisitions := _native.acquisitions_of_statement():
        return [held for held in acquisitions if not held._allowed & BEFORE_COMMIT.bit]
    return acquisitions


class LockedAccess(NamedTuple):
    """What to report if the acquisition ends before the commit."""

    held: _native.Held
    problem: str
    is_error: bool = False

    def rejects(self) -> bool:
        # A parked lock still excludes others, and its ticket may be held back until the
        # commit.
        is_error = self.is_error and not self.held._is_transferred
        return is_error or self.held._is_strict

    def report(self) -> None:
        report_transaction(BEFORE_COMMIT, self.problem, self.held.name, self.rejects())


class Transaction:
    """Tracks the work under locks that a commit would make permanent."""

    def __init__(self) -> None:
        self._number = _native.next_tick()
        # Used as an ordered set.
        self.accesses: dict[LockedAccess, None] = {}
        # The length of `accesses` when each savepoint was set.
        self._savepoints: dict[str, int] = {}

    def note_statement(self) -> None:
        """Call this for each statement under a lock, in the statement's context."""
        remembered = _native.transactions.get()
        if self._number not in remembered:
            _native.transactions.set((*remembered[1 - _REMEMBERED_MAX :], self._number))

    def follow_savepoints(self, statement: Statement) -> None:
        if statement.kind == "savepoint":
            self._savepoints[statement.target] = len(self.accesses)
        elif statement.kind == "release":
            self._savepoints.pop(statement.target, None)
        elif statement.kind == "rollback":
            # An unknown savepoint predates this object, and therefore all its entries.
            while len(self.accesses) > self._savepoints.get(statement.target, 0):
                self.accesses.popitem()

    def check(self) -> None:
        """Call this just before the commit, and roll back if it raises."""
        early = [it for it in self.accesses if self._outlives(it.held)]
        if early:
            max(early, key=LockedAccess.rejects).report()

    def _outlives(self, held: _native.Held) -> bool:
        """Whether code that ran a statement in this transaction has released the lock.

        Any other release proves nothing: the transaction may belong to background work
        that needs no lock, or a manual guard may have been passed on to unrelated work.
        """
        return self._number in (held._transactions_at_release or ())
