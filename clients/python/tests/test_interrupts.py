"""Manual releases of a lost lock while an exception is being handled."""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any

import pytest
from support import until

import plumeria

type LockFactory = Callable[[Any, str], Any]

MAX_HOLD_S = 0.05
KINDS: dict[str, LockFactory] = {
    "lock": lambda client, name: client.lock(name, max_hold=MAX_HOLD_S),
    "set": lambda client, name: client.lock_all([name], max_hold=MAX_HOLD_S),
    "permit": lambda client, name: client.semaphore(name, 2, max_hold=MAX_HOLD_S),
    "named permit": lambda client, name: client.semaphore(name, 2, max_hold=MAX_HOLD_S),
}
each_kind = pytest.mark.parametrize("kind", KINDS)


def lose_and_release(lock: Any, kind: str) -> None:
    permit = [lock.held] if kind == "named permit" else []
    until(lambda: not lock.locked())
    lock.release(*permit)


@each_kind
@pytest.mark.parametrize("raised", [KeyboardInterrupt, SystemExit, KeyError])
def test_a_loss_replaces_only_an_ordinary_exception(
    client: plumeria.Client,
    name: str,
    caplog: pytest.LogCaptureFixture,
    kind: str,
    raised: type[BaseException],
) -> None:
    lock = KINDS[kind](client, name)
    lock.acquire()
    with pytest.raises(plumeria.LockLost if raised is KeyError else raised):
        try:
            raise raised
        finally:
            lose_and_release(lock, kind)
    assert raised is KeyError or "is lost" in caplog.text


@each_kind
def test_a_cancellation_ends_a_retry_loop_whose_lock_is_lost(
    name: str, caplog: pytest.LogCaptureFixture, kind: str
) -> None:
    async def retry(lock: Any, has_lock: asyncio.Event) -> None:
        while not has_lock.is_set():
            with contextlib.suppress(plumeria.LockLost):
                await lock.acquire()
                try:
                    has_lock.set()
                    await asyncio.Future()
                finally:
                    lose_and_release(lock, kind)

    async def main() -> bool:
        async with plumeria.AsyncClient() as client:
            has_lock = asyncio.Event()
            task = asyncio.create_task(retry(KINDS[kind](client, name), has_lock))
            await has_lock.wait()
            task.cancel()
            await asyncio.wait([task])
            return task.cancelled()

    assert asyncio.run(main()) and "is lost" in caplog.text


@each_kind
def test_cleanup_that_acquires_during_an_interrupt_is_told_of_its_loss(
    client: plumeria.Client, name: str, kind: str
) -> None:
    async def clean_up() -> None:
        async with plumeria.AsyncClient() as locks:
            lock = KINDS[kind](locks, name)
            try:
                raise asyncio.CancelledError
            except asyncio.CancelledError:
                await asyncio.create_task(lock.acquire())
                with pytest.raises(plumeria.LockLost):
                    lose_and_release(lock, kind)

    asyncio.run(clean_up())
    lock = KINDS[kind](client, name)
    try:
        raise KeyboardInterrupt
    except KeyboardInterrupt:
        try:
            raise KeyError
        except KeyError:
            lock.acquire()
        with pytest.raises(plumeria.LockLost):
            lose_and_release(lock, kind)
