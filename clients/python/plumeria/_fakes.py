"""Fake locks for application unit tests, which need no server."""

import asyncio
import threading
import time
from typing import NoReturn, Self

from plumeria import _native
from plumeria._async_locks import AsyncHeld
from plumeria._locks import Held
from plumeria.errors import InvalidArgument, LockLost

_LEASE_S = 15.0
_POLL_S = 0.005


class _Fake(_native.Held):
    name = ""
    token = 0
    shared = False
    claimed = False
    _has_grace = False
    value: str | None = None
    """The most recently published value."""

    def __new__(cls, *args: object, **kwargs: object) -> Self:
        return super().__new__(cls)

    def __init__(
        self, name: str, token: int | None = None, *, shared: bool = False
    ) -> None:
        self._passes_each_fence = token is None
        token = 1 if token is None else token
        if not (isinstance(name, str) and isinstance(token, int) and token > 0):
            raise InvalidArgument(
                "a fake lock needs a non-empty name and a token of at least 1"
            )
        self.name = name
        self.token = token
        self.shared = shared
        self._is_lost = threading.Event()

    def lose(self) -> None:
        """Invalidates the lock permanently."""
        self._is_lost.set()

    @property
    def valid(self) -> bool:
        """True until you call `lose`."""
        return not self._is_lost.is_set()

    @property
    def valid_for(self) -> float:
        """The default lease, or 0 after `lose`."""
        return _LEASE_S if self.valid else 0.0

    def check(self) -> None:
        """Raises `LockLost` after `lose`."""
        if not self.valid:
            error = LockLost(
                f"'{self.name}' is lost, because the test simulated a loss"
            )
            error.name = self.name
            raise error

    def transfer(self, within: float) -> NoReturn:
        """Raises `InvalidArgument`."""
        raise InvalidArgument("a fake lock cannot be transferred; use a test cluster")

    def __repr__(self) -> str:
        return f"<fake lock {self.name!r} with token {self.token}>"


class FakeHeld(_Fake, Held):
    """A fake `Held` with a name of your choice, which `fenced` accepts.

    If you omit the token, it defaults to 1 and the lock passes every fence.
    """

    def confirm(self) -> None:
        """Like `check`."""
        self.check()

    def publish(self, value: str) -> None:
        """Sets the `value` attribute."""
        self.check()
        self.value = value

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until `lose` is called."""
        return self._is_lost.wait(timeout)


class FakeAsyncHeld(_Fake, AsyncHeld):
    """The asyncio version of `FakeHeld`."""

    async def confirm(self) -> None:
        """Like `check`."""
        self.check()

    async def publish(self, value: str) -> None:
        """Sets the `value` attribute."""
        self.check()
        self.value = value

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until `lose` is called, which any thread may do."""
        began = time.monotonic()
        while self.valid and (timeout is None or time.monotonic() - began < timeout):
            await asyncio.sleep(_POLL_S)
        return not self.valid
