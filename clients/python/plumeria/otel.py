"""Metrics and spans for OpenTelemetry. It needs the package `opentelemetry-api`.

client = plumeria.Client(listener=plumeria.otel.Listener(prefixes=["orders/"]))
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable

from opentelemetry import metrics, trace

from plumeria._listener import StateEvent, UseEvent
from plumeria._native import VERSION

_BUCKETS_S = [0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5, 10, 60, 300]


class Listener:
    """The `listener` of a client.

    Args:
        prefixes: Values of the attribute `plumeria.prefix`. A use gets the longest one
            with which its name begins, or else "other".
        meter_provider: Default: the global one.
        tracer_provider: Default: the global one.
    """

    def __init__(
        self,
        prefixes: Iterable[str] = (),
        *,
        meter_provider: metrics.MeterProvider | None = None,
        tracer_provider: trace.TracerProvider | None = None,
    ) -> None:
        if isinstance(prefixes, str):
            raise TypeError("prefixes must be a list, not a single string")
        self._prefixes = sorted(prefixes, key=len, reverse=True)
        self._providers = (meter_provider, tracer_provider)
        self._tracer = trace.get_tracer("plumeria", VERSION, tracer_provider)
        meter = metrics.get_meter("plumeria", VERSION, meter_provider)
        self._wait, self._hold = (
            meter.create_histogram(
                f"plumeria.client.{name}.duration",
                "s",
                description,
                explicit_bucket_boundaries_advisory=_BUCKETS_S,
            )
            for name, description in [
                ("wait", "Time from a call to its grant or failure."),
                ("hold", "Time from a grant to the end of its use."),
            ]
        )
        self._changes = meter.create_counter(
            "plumeria.client.state.changes", "{change}", "Changes of a client's state."
        )

    def __reduce__(self) -> tuple[type[Listener], tuple[list[str]]]:
        """A copy uses the global providers of its own process."""
        if any(self._providers):
            raise TypeError("a listener with its own providers cannot be pickled")
        return type(self), (self._prefixes,)

    def __call__(self, event: UseEvent | StateEvent) -> None:
        """Records the metrics of an event."""
        if isinstance(event, StateEvent):
            self._changes.add(1, {"plumeria.change": event.change})
            return
        prefix = next(filter(event.name.startswith, self._prefixes), "other")
        labels = {"plumeria.kind": event.kind, "plumeria.prefix": prefix}
        outcome: str = event.outcome
        if outcome in ("released", "transferred", "lost"):
            self._hold.record(event.hold, labels | {"plumeria.outcome": outcome})
            outcome = "granted"
        self._wait.record(event.wait, labels | {"plumeria.outcome": outcome})

    def waiting(
        self, name: str, kind: str
    ) -> contextlib.AbstractContextManager[object]:
        """The span of a wait, in the caller's trace."""
        attributes = {"plumeria.name": name, "plumeria.kind": kind}
        return self._tracer.start_as_current_span(
            "plumeria.wait", attributes=attributes
        )
