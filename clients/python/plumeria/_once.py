"""Jobs that run once per period."""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
from collections.abc import Iterator
from typing import TYPE_CHECKING, Generic, Literal, TypeVar

from plumeria import _native
from plumeria._async_locks import AsyncHeld
from plumeria._locks import Held

if TYPE_CHECKING:
    from plumeria._native import Granted

R = TypeVar("R")

_EPOCH = datetime.datetime(1970, 1, 1, tzinfo=datetime.timezone.utc)


class Run(Held):
    """The lock of a job, while the job runs."""

    __slots__ = ()

    @property
    def period_start(self) -> datetime.datetime:
        """Start of the period of this run, in UTC."""
        return _period_start(self)


class AsyncRun(AsyncHeld):
    """Like `Run`, for asyncio."""

    __slots__ = ()

    @property
    def period_start(self) -> datetime.datetime:
        """Start of the period of this run, in UTC."""
        return _period_start(self)


def _period_start(run: _native.Held) -> datetime.datetime:
    return _EPOCH + datetime.timedelta(milliseconds=run._period_start_ms)


@dataclasses.dataclass(frozen=True)
class OnceResult(Generic[R]):
    """The result of `run_once`.

    Attributes:
        status: "ran" if this call ran the job, "done" if the period has had its run, or
            "active" if another run has not ended. That run can be of an earlier period.
        value: What the job returned, if this call ran it.
        client: Client name of the other run, if the cluster has reported it.
        host: Host of the other run.
        pid: Process id of the other run.
    """

    status: Literal["ran", "done", "active"]
    value: R | None = None
    client: str | None = None
    host: str | None = None
    pid: int | None = None


@contextlib.contextmanager
def running(
    request: _native.Request, granted: Granted, run: _native.Held, owner: int
) -> Iterator[None]:
    """Fills `run`, and holds its lock like a `with` block."""
    request._record(granted, [run], owner, True)
    try:
        yield
    except BaseException as error:
        request._give(owner, error)
        raise
    request._give(owner, None)
