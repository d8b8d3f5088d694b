"""The alert and the dashboard for applications, in a real Prometheus.

Each application is given a prefix for its lock names. It loses one lock, holds another
forever while five callers wait, and acquires a third every 100 ms. It serves its
metrics on METRICS_PORT, or pushes them as configured by the OpenTelemetry variables.
"""

import contextlib
import json
import subprocess
import urllib.parse
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

import servers
from adapters import languages
from holders import ROOT
from launcher import free_ports

# A test may have to build its application first.
pytestmark = pytest.mark.timeout(1800)

PANELS = json.loads((ROOT / "contrib/grafana/applications.json").read_text())
PROGRAMS = [
    (language, exporter)
    for language, module in languages().items()
    for exporter in getattr(module, "EXPORTERS", ())
]
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Application:
    """One application with its own Prometheus, which knows it as the job "shop"."""

    def __init__(self, directory: Path, stack: contextlib.ExitStack, endpoints: str):
        self.directory, self.stack, self.endpoints = directory, stack, endpoints

    def start(self, language: str, exporter: str, *arguments: str, **variables: str):
        try:
            command = languages()[language].observed(exporter)
            (port,) = free_ports(1)
            rules = ROOT / "contrib/prometheus/applications.yaml"
            target = None if "otlp" in exporter else port
            self.url = self.stack.enter_context(servers.prometheus(rules, target))
        except servers.Missing as missing:
            pytest.skip(f"{language} with {exporter}: {missing}")
        defaults = {
            "LOCK_ENDPOINTS": self.endpoints,
            "METRICS_PORT": str(port),
            "OTEL_EXPORTER_OTLP_METRICS_ENDPOINT": f"{self.url}/api/v1/otlp/v1/metrics",
            "OTEL_METRIC_EXPORT_INTERVAL": "1000",
            "OTEL_SERVICE_NAME": "shop",
        }
        self.process = subprocess.Popen(
            [*command, f"orders/{self.directory.name}", *arguments],
            env=servers.clean_environment(**defaults | variables),
        )
        self.stack.callback(self.process.wait)
        self.stack.callback(self.process.kill)

    def values(self, query: str) -> list[float]:
        query = query.replace("$job", "shop").replace("$__rate_interval", "1m")
        data = urllib.parse.urlencode({"query": query}).encode()
        with DIRECT.open(f"{self.url}/api/v1/query", data) as response:
            rows = json.load(response)["data"]["result"]
        return [float(row["value"][1]) for row in rows]

    def wait_for(self, query: str) -> None:
        servers.until(lambda: self.values(query), query)

    def wait_for_the_alert(self) -> None:
        labels = 'alertstate="firing", job="shop", plumeria_prefix="orders/"'
        self.wait_for(f'ALERTS{{alertname="PlumeriaLockLost", {labels}}}')


@pytest.fixture
def shop(tmp_path: Path, cluster: servers.LockCluster) -> Iterator[Application]:
    with contextlib.ExitStack() as stack:
        yield Application(tmp_path, stack, cluster.endpoints)


@pytest.mark.parametrize("language, exporter", PROGRAMS)
def test_a_lost_lock_fires_the_alert_and_each_panel_has_data(
    shop: Application, language: str, exporter: str
) -> None:
    shop.start(language, exporter)
    shop.wait_for_the_alert()
    queries = {
        f"{panel['title']} {target['refId']}": target["expr"]
        for panel in PANELS["panels"]
        for target in panel["targets"]
    }
    for query in queries.values():
        shop.wait_for(f"({query}) > 0")
    shop.wait_for(f"({queries['Waiters and holders A']}) == 5")
    shop.wait_for(f"({queries['Waiters and holders B']}) == 1")
    # Most holds last far less than 1 ms, so a result in ms would be above this limit.
    shop.wait_for(f"({queries['Hold time, 99th percentile A']}) < 0.6")
    jobs = PANELS["templating"]["list"][1]["query"]["query"]
    shop.wait_for(jobs.removeprefix("label_values(").removesuffix(", job)"))


@pytest.mark.parametrize("language", ["python", "node"])
def test_a_job_that_exits_after_losing_its_lock_fires_the_alert_via_otlp(
    shop: Application, language: str
) -> None:
    shop.start(language, "otlp", "short", OTEL_METRIC_EXPORT_INTERVAL="600000")
    assert shop.process.wait(servers.TIMEOUT) == 0
    shop.wait_for_the_alert()
