"""The campaign's workload must detect a missing fence."""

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
