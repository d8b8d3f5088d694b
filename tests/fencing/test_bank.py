"""The campaign's workload must detect a missing fence, and other injected bugs."""

import collections
import contextlib
import queue
import sqlite3
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

import bank
import servers


def test_without_the_fence_the_bank_loses_an_update(monkeypatch, capsys):
    # Only pauses may cause the loss, because they happen without any bug in the
    # library.
    monkeypatch.setattr(bank.Bank, "delay_write", lambda self: None)
    try:
        assert not bank.run(1, is_fenced=False)
    except servers.Missing as missing:
        pytest.skip(f"the workload with PostgreSQL: {missing}")
    assert "but its transfers give" in capsys.readouterr().out


def test_a_confirmed_transfer_that_the_database_lost_is_a_violation():
    with contextlib.closing(sqlite3.connect(":memory:")) as db:
        db.execute("CREATE TABLE transfers (id TEXT)")
        db.execute("INSERT INTO transfers VALUES ('a'), ('b')")
        state = SimpleNamespace(db=db, confirmed=["a", "b"])
        bank.Bank.check_confirmed(state)

        db.execute("DELETE FROM transfers WHERE id = 'b'")
        with pytest.raises(bank.Violation, match="1 confirmed transfers do not exist"):
            bank.Bank.check_confirmed(state)


def test_a_valid_holder_with_a_token_below_its_fence_is_a_violation():
    events = queue.SimpleQueue()
    counts = {"refused": 0}
    state = SimpleNamespace(events=events, counts=counts, allows_two_holders=False)
    # The fence may refuse a holder whose lease has expired.
    events.put((None, {"event": "refused"}))
    bank.Bank.take_events(state)

    events.put((None, {"event": "regressed"}))
    with pytest.raises(bank.Violation, match="a token below its fence"):
        bank.Bank.take_events(state)


@pytest.mark.parametrize(
    ("runs_again", "next_token", "violation"),
    [
        (True, 8, "a job that the survivor knew ran again"),
        (False, 7, "token 7 follows token 7"),
    ],
)
def test_a_recovery_that_forgets_a_job_or_repeats_a_token_is_a_violation(
    monkeypatch, runs_again, next_token, violation
):
    def start_operator(_locks, work, _seed):
        work()
        operator = Mock()
        operator.recover_from_survivor.return_value = ["report"]
        operator.runs.return_value = runs_again
        operator.next_token.return_value = next_token
        return operator

    monkeypatch.setattr(bank, "Operator", start_operator)
    state = Mock(counts=collections.Counter())
    # The highest token that any fence has seen.
    state.db.execute.return_value = [(7,)]

    with pytest.raises(bank.Violation, match=violation):
        bank.Bank.operate_carelessly(state, end=0, earlier=Path())
