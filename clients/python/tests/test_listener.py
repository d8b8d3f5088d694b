"""The listener and OpenTelemetry. The conformance suite checks most events."""

import asyncio
import contextlib
import re
import time

import pytest
from samples import samples
from support import example

import plumeria

# pytest skips this file unless the packages of requirements.txt are installed.
pytest.importorskip("opentelemetry.exporter.prometheus")

from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import plumeria.otel


class Telemetry:
    def __init__(self):
        self.reader, self.spans = InMemoryMetricReader(), InMemorySpanExporter()
        traces = TracerProvider()
        traces.add_span_processor(SimpleSpanProcessor(self.spans))
        self.tracer = traces.get_tracer("shop")
        self.listener = plumeria.otel.Listener(
            ["test", "test/"],
            meter_provider=MeterProvider([self.reader]),
            tracer_provider=traces,
        )

    def points(self, name):
        [resource] = self.reader.get_metrics_data().resource_metrics
        [metric] = [it for it in resource.scope_metrics[0].metrics if it.name == name]
        return {tuple(it.attributes.values()): it for it in metric.data.data_points}


def test_the_waits_of_twenty_tasks_are_in_their_traces_and_in_the_metrics(name):
    telemetry = Telemetry()

    async def request(client):
        with telemetry.tracer.start_as_current_span("request"):
            async with client.lock(name):
                await asyncio.sleep(0.02)

    async def main():
        async with plumeria.AsyncClient(listener=telemetry.listener) as client:
            await asyncio.gather(*(request(client) for _ in range(20)))

    asyncio.run(main())
    spans = telemetry.spans.get_finished_spans()
    waits = [span for span in spans if span.name == "plumeria.wait"]
    requests = {span.context.span_id for span in spans if span.name == "request"}
    assert len(waits) == 20 and {span.parent.span_id for span in waits} == requests
    assert waits[0].attributes == {"plumeria.name": name, "plumeria.kind": "lock"}
    wait = telemetry.points("plumeria.client.wait.duration")["lock", "test/", "granted"]
    assert wait.count == 20 and wait.sum >= 0.02 * 150
    [(labels, hold)] = telemetry.points("plumeria.client.hold.duration").items()
    assert labels == ("lock", "test/", "released") and hold.sum >= 0.02 * 20
    changes = telemetry.points("plumeria.client.state.changes")
    assert changes.keys() == {("connected",), ("closed",)}


def test_a_deadlock_marks_its_span_and_a_lock_in_use_does_not(name):
    telemetry = Telemetry()
    with plumeria.Client(listener=telemetry.listener) as client, client.lock(name):
        with pytest.raises(plumeria.Deadlock), client.lock(name):
            pass
        assert not client.lock(name).acquire(timeout=0.01)
    is_ok = [span.status.is_ok for span in telemetry.spans.get_finished_spans()]
    assert is_ok == [True, False, True]
    waits = telemetry.points("plumeria.client.wait.duration")
    assert waits["lock", "test/", "timeout"].count == 1


def test_an_export_includes_current_and_just_finished_acquisitions(name):
    telemetry = Telemetry()

    def count(what):
        return telemetry.points(f"plumeria.client.{what}")["lock", "test/"].value

    async def main():
        async with plumeria.AsyncClient(listener=telemetry.listener) as client:
            async with client.lock(name):
                waits = [asyncio.create_task(client.lock(name).acquire()) for _ in "ab"]
                await asyncio.sleep(0)
                assert (count("waiters"), count("holders")) == (2, 1)
                for wait in waits:
                    wait.cancel()
                await asyncio.wait(waits)
            for uses in range(1, 50):
                holds = telemetry.points("plumeria.client.hold.duration")
                assert holds["lock", "test/", "released"].count == uses
                async with client.lock(name, cache=True):
                    pass
            assert (count("waiters"), count("holders")) == (0, 0)

    asyncio.run(main())


def test_a_span_hook_can_neither_fail_a_call_nor_hide_its_error(name, caplog):
    def listener(event):
        pass

    with plumeria.Client(listener=listener) as client:
        listener.waiting = lambda name, kind: 1 / 0
        with client.lock(name):
            listener.waiting = lambda name, kind: contextlib.suppress(Exception)
            with pytest.raises(plumeria.LockTimeout), client.lock(name, timeout=0):
                pass
    assert "ZeroDivisionError" in caplog.text


def test_a_cancelled_wait_is_reported(name, other):
    async def main():
        async with plumeria.AsyncClient(listener=listener) as client:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(client.lock(name).acquire(), 0.05)

    def listener(event):
        time.sleep(0.01)
        events.append(event)

    events = []
    with other.lock(name):
        asyncio.run(main())
    assert events[-1] == plumeria.StateEvent("closed")
    uses = [event for event in events if isinstance(event, plumeria.UseEvent)]
    assert [(use.outcome, use.hold) for use in uses] == [("cancelled", 0)]


def test_the_sample_uses_a_provider_that_is_set_later(script):
    end = """
from opentelemetry import metrics
from opentelemetry.sdk.metrics import MeterProvider, export
reader = export.InMemoryMetricReader()
metrics.set_meter_provider(MeterProvider([reader]))
import pickle
with pickle.loads(pickle.dumps(client)) as client, client.lock("orders/" + NAME):
    pass
print('"plumeria.prefix": "orders/"' in reader.get_metrics_data().to_json())
"""
    program = script(example("docs/guides/observing.md", "otel") + end)
    assert program.finish() == ["True"]


def test_the_guide_shows_the_metrics_and_the_warning_of_a_stuck_lock(script):
    end = """
from opentelemetry import metrics
from opentelemetry.exporter.prometheus import PrometheusMetricReader
from opentelemetry.sdk.metrics import MeterProvider
from prometheus_client import generate_latest
metrics.set_meter_provider(MeterProvider([PrometheusMetricReader()]))
def use():
    with client.lock("orders/42"):
        pass
waiter = threading.Thread(target=use)
with client.lock("orders/42"):
    waiter.start()
    input()
    print(generate_latest().decode())
waiter.join()
"""
    guide = "docs/guides/observing.md"
    metrics, warning = samples(guide, "text")
    program = script(example(guide, "otel") + end)
    assert program.process.stderr.readline() == warning
    program.go_on()
    printed = [re.sub(r'otel_scope_\w+=".*?",', "", it) for it in program.finish()]
    assert set(metrics.splitlines()) <= set(printed), "\n".join(printed)
