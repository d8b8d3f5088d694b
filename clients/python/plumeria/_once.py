"""Jobs that run once per period."""

import dataclasses
import datetime
import inspect
import types
from annotationlib import Format
from typing import Literal, NamedTuple, SupportsFloat, SupportsIndex

from plumeria import _native
from plumeria._async_locks import AsyncHeld
from plumeria._locks import Held
from plumeria.errors import InvalidArgument

_EPOCH = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)


class _Run(_native.Held):
    __slots__ = ()

    @property
    def period_start(self) -> datetime.datetime:
        """Start of this run's period, in UTC."""
        return _EPOCH + datetime.timedelta(milliseconds=self._period_ms[0])

    @property
    def period_end(self) -> datetime.datetime:
        """End of this run's period, in UTC."""
        return _EPOCH + datetime.timedelta(milliseconds=self._period_ms[1])


class Run(Held, _Run):
    """The lock that a job holds while it runs."""

    __slots__ = ()


class AsyncRun(AsyncHeld, _Run):
    """The asyncio version of `Run`."""

    __slots__ = ()


@dataclasses.dataclass(frozen=True)
class OnceResult[R]:
    """The result of `run_once`.

    Attributes:
        status: "ran" if this call ran the job, "done" if it already ran in this period,
            or "active" if another run, possibly from an earlier period, is in progress,
            or something else has kept the job's lock for 5 s.
        value: The job's return value, if this call ran it.
        client: Name of the other run's client, if the cluster reported it.
        host: The other run's host.
        pid: The other run's process ID.
    """

    status: Literal["ran", "done", "active"]
    value: R | None = None
    client: str | None = None
    host: str | None = None
    pid: int | None = None

    def __bool__(self) -> bool:
        raise TypeError(
            "the result of run_once has no truth value; to find out whether the job "
            'ran, test `result.status == "ran"`, or else use `result is not None`'
        )


class Every(NamedTuple):
    """Periods of a fixed length, in seconds."""

    period: float
    offset: float


class Between(NamedTuple):
    """A single period, in seconds since the Unix epoch."""

    start: float
    end: float


def check_job(job: object) -> None:
    """Rejects a job that cannot be called, before it uses up its period."""
    # Only a plain function's own signature is reliable. A decorator can declare
    # different parameters, and a proxy can pass for a function in `isinstance`.
    function = job.__func__ if type(job) is types.MethodType else job
    is_plain = type(function) is types.FunctionType
    if not callable(job):
        raise TypeError(f"the job must be callable, not {job!r}")
    if is_plain and not hasattr(function, "__signature__"):
        try:
            # An annotation can use a name that only type checkers import.
            signature = inspect.signature(
                job, follow_wrapped=False, annotation_format=Format.FORWARDREF
            )
            signature.bind(None)
        except TypeError, ValueError:
            raise TypeError(
                f"the job {job!r} must take one argument (the Run object)"
            ) from None


def periods_of(
    period: float | None,
    offset: float,
    start: datetime.datetime | None,
    end: datetime.datetime | None,
) -> Every | Between:
    """Parses the schedule from the arguments to `run_once`."""
    if period is not None and start is None and end is None:
        for what, value in (("period", period), ("offset", offset)):
            if not isinstance(value, (SupportsFloat, SupportsIndex)):
                raise TypeError(
                    f"the {what} must be a number of seconds, not {value!r}"
                )
        return Every(period, offset)
    if period is not None or offset or start is None or end is None:
        raise TypeError("run_once() takes either period and offset, or start and end")
    return Between(_seconds("start", start), _seconds("end", end))


def _seconds(what: str, time: datetime.datetime) -> float:
    if not isinstance(time, datetime.datetime):
        raise TypeError(f"the {what} must be a datetime, not {time!r}")
    if time.utcoffset() is None:
        raise InvalidArgument(f"the {what} must be a datetime with a time zone")
    return time.timestamp()
