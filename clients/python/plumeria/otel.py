"""OpenTelemetry metrics and spans. Requires the `opentelemetry-api` package.

client = plumeria.Client(listener=plumeria.otel.Listener(prefixes=["orders/"]))
"""

import contextlib
from collections.abc import Callable, Iterable, Iterator

from opentelemetry import metrics, trace

from plumeria._listener import StateEvent, UseEvent, all_deliveries
from plumeria._locks import means_in_use
from plumeria._native import VERSION

_BUCKETS_S = [0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5, 10, 60, 300]


class Listener:
    """A client `listener` that records metrics and spans.

    Args:
        prefixes: Values for the `plumeria.prefix` attribute. Each acquisition is
            labelled with the longest prefix that matches its name, or "other".
        meter_provider: Default: the global provider.
        tracer_provider: Default: the global provider.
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
        for name, unit, is_granted, description in [
            ("waiters", "{call}", False, "Calls that wait."),
            ("holders", "{use}", True, "Uses that have not ended."),
        ]:
            count = _counter(meter_provider, is_granted)
            meter.create_observable_up_down_counter(
                f"plumeria.client.{name}", [count], unit, description
            )

    def __reduce__(self) -> tuple[type[Listener], tuple[list[str]]]:
        """A copy uses the global providers of its own process."""
        if any(self._providers):
            raise TypeError(
                "a listener with its own providers cannot be pickled; "
                "use the global OpenTelemetry providers instead"
            )
        return type(self), (self._prefixes,)

    def __call__(self, event: UseEvent | StateEvent) -> None:
        """Records an event's metrics."""
        if isinstance(event, StateEvent):
            self._changes.add(1, {"plumeria.change": event.change})
            return
        labels = _labels(event.kind, self._prefix_of(event.name))
        outcome: str = event.outcome
        if outcome in ("released", "transferred", "lost"):
            self._hold.record(event.hold, labels | {"plumeria.outcome": outcome})
            outcome = "granted"
        self._wait.record(event.wait, labels | {"plumeria.outcome": outcome})

    def _prefix_of(self, name: str) -> str:
        return next(filter(name.startswith, self._prefixes), "other")

    @contextlib.contextmanager
    def waiting(self, name: str, kind: str) -> Iterator[object]:
        """Adds a wait span to the caller's trace. A busy lock is not an error."""
        attributes = {"plumeria.name": name, "plumeria.kind": kind}
        tracer = self._tracer
        in_use = None
        with tracer.start_as_current_span("plumeria.wait", attributes=attributes) as it:
            try:
                yield it
            except Exception as error:
                if not means_in_use(error):
                    raise
                in_use = error
        if in_use:
            raise in_use


def _labels(kind: str, prefix: str) -> dict[str, str]:
    return {"plumeria.kind": kind, "plumeria.prefix": prefix}


def _counter(
    provider: metrics.MeterProvider | None, is_granted: bool
) -> Callable[[object], list[metrics.Observation]]:
    """Counts across all of a provider's listeners, as its SDK keeps only one callback.

    Every export calls it first, so it also records acquisitions that have just ended.
    """
    # A series that vanished would keep its last value in Prometheus.
    known = {("lock", "other")}

    def observe(_options: object) -> list[metrics.Observation]:
        default = metrics.get_meter_provider()
        counts = dict.fromkeys(known, 0)
        for delivery in all_deliveries():
            if not isinstance(listener := delivery.listener, Listener):
                continue
            if (listener._providers[0] or default) is (provider or default):
                delivery.flush()
                for name, kind in delivery.current_uses(is_granted):
                    key = kind, listener._prefix_of(name)
                    counts[key] = counts.get(key, 0) + 1
        known.update(counts)
        return [metrics.Observation(counts[key], _labels(*key)) for key in counts]

    return observe
