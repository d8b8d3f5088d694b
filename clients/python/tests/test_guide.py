"""The manual's samples in Python. test_frameworks.py runs the recipes."""

import re
import signal
import subprocess
import sys
from collections.abc import Callable
from datetime import datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest
from samples import samples
from support import Script, example, examples, until

from plumeria import Client

GUIDE = "docs/clients/python.md"
CLIENT = "client = plumeria.Client()\n"


def test_the_first_sample_takes_a_lock(script):
    (held,) = script(example(GUIDE, "import plumeria")).finish()
    assert held.startswith("I hold orders/42 with")


@pytest.mark.usefixtures("own_cluster")
@pytest.mark.parametrize("page", ["reference/libraries.md", "clients/contract.md"])
def test_each_example_of_a_rule_prints_the_output_below_it(
    script: Callable[[str], Script], page: str
) -> None:
    blocks = samples(f"docs/{page}")
    for sample in examples(f"docs/{page}"):
        output = blocks[blocks.index(sample) + 1]
        assert script(CLIENT + sample).finish() == output.splitlines()


def test_the_fenced_write_records_its_token(script):
    start = """import sqlite3
db = sqlite3.connect(":memory:")
db.executescript('''
    CREATE TABLE orders AS SELECT 42 AS id, 0 AS shipped;
    CREATE TABLE plumeria_fences (
        name TEXT, slot INTEGER, seen BIGINT, written BIGINT, PRIMARY KEY (name, slot)
    )''')
"""
    end = "print(*db.execute('SELECT shipped, seen > 0 FROM orders, plumeria_fences'))"
    program = script(CLIENT + start + example(GUIDE, "import fenced") + end)
    assert program.finish() == ["(1, 1)"]


def test_the_sample_takes_a_permit_and_runs_a_job(script):
    permit, job = script(CLIENT + example(GUIDE, "run_once")).finish()
    assert permit == "encoding on GPU 0" and job.endswith(":00:00+00:00")


def test_the_sample_of_the_page_on_outages_loads_each_part(script):
    sample = example("docs/guides/outages.md", "outage_grace")
    setup = CLIENT + "parts, load = 'ab', print\n"
    assert script(setup + sample).finish() == ["a", "b"]


def test_the_sample_passes_a_lock(script):
    text = CLIENT + "ship, order = print, 42\n" + example(GUIDE, "held.transfer")
    assert script(text).finish() == ["42"]


def test_the_candidate_stops_and_stands_again_after_a_loss(script, client):
    start = "client = plumeria.Client(lease=2)\ndef do_one_step(token): print(token)\n"
    program = script(start + "ADDRESS = 'here'\n" + example(GUIDE, "held.publish"))
    first = int(program.line())
    assert script(CLIENT + example(GUIDE, "watch(")).line() == "the leader is here"
    program.process.send_signal(signal.SIGSTOP)
    with client.lock("leader") as held:
        token = held.token
        program.process.send_signal(signal.SIGCONT)
        until(lambda: client.inspect("leader").waiters)
    until(lambda: int(program.line()) > token > first)
    assert client.inspect("leader").value == "here"


def test_the_leader_resigns_on_sigterm(script, own_cluster):
    start = "client = plumeria.Client(lease=3600)\ndo_one_step = print\n"
    program = script(start + "ADDRESS = 'here'\n" + example(GUIDE, "held.publish"))
    program.line()
    program.process.terminate()
    assert program.process.wait() == 143
    with Client(own_cluster.endpoints) as successor:
        assert not successor.inspect("leader").holders


def test_the_daily_job_has_a_period_for_each_midnight_in_london(script):
    sample = example("docs/reference/schedules.md", "nightly")
    job = "def nightly_job(run): print(run.period_start, run.period_end, sep='\\n')\n"
    start, end = map(datetime.fromisoformat, script(CLIENT + job + sample).finish())
    first = datetime(2027, 1, 1, tzinfo=ZoneInfo("Europe/London"))
    midnights = [first + timedelta(days=day) for day in range(365)]
    assert len({(it - start) // (end - start) for it in midnights}) == 365


def test_the_sample_test_passes_with_the_installed_fixtures(tmp_path):
    imports = "import plumeria, pytest\nfrom plumeria.testing import Cluster\n"
    samples = example(GUIDE, "pytest.mark") + example(GUIDE, "monkeypatch")
    own = "import shop\ndef test_the_shop(): shop.client.connect()\n"
    (tmp_path / "test_it.py").write_text(imports + samples + own)
    (tmp_path / "shop.py").write_text(f"import plumeria\n{CLIENT}client.close()")
    command = [sys.executable, "-m", "pytest", "-q", "--strict-markers"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert "2 passed" in done.stdout, done.stdout + done.stderr


def test_the_job_skips_a_busy_lock_but_no_outage_also_with_a_timeout(script):
    job = example(GUIDE, "ship_unless_busy").replace("timeout=0", "timeout=2")
    program = script(f"""{job}
import logging, plumeria.testing
logging.disable()
ship = print
with plumeria.testing.Cluster() as cluster:
    client = plumeria.Client(cluster.endpoints)
    ship_unless_busy(1)
    client.lock("orders/2").acquire()
    ship_unless_busy(2)
try:
    ship_unless_busy(3)
except plumeria.Unavailable:
    print("outage")
os._exit(0)
""")
    assert program.finish() == ["1", "outage"]


def replacement_of(call: str) -> str:
    """The code that the guide offers for a call of redis-py, or "" if it has none."""
    page = (Path(__file__).parents[3] / "docs/guides/coming-from-redis.md").read_text()
    rows = re.findall(r"^\| (.*?) \| (?:`(.*?)`)?", page, re.MULTILINE)
    return next((new for old, new in rows if f"`{call}`" in old), "")


@pytest.mark.parametrize("call", ["extend()", "reacquire()", "owned()"])
def test_the_replacement_of_a_redis_call_stops_a_leader_that_was_paused(
    script: Callable[[str], Script], client: Client, name: str, call: str
) -> None:
    leader = script(f"""
import logging
logging.disable()
lock = plumeria.Client(lease=2).lock(NAME)
lock.acquire()
while True:
    try:
        result = {replacement_of(call) or None}
    except plumeria.LockLost:
        result = False
    print("stops" if result is False else "leads")
    input()
""")
    assert leader.line() == "leads"
    leader.process.send_signal(signal.SIGSTOP)
    with client.lock(name):
        leader.process.send_signal(signal.SIGCONT)
        leader.go_on()
        assert leader.line() == "stops"


def test_the_replacement_of_a_failed_redis_acquire_cannot_free_another_threads_lock(
    script: Callable[[str], Script],
) -> None:
    acquire = "lock.acquire(blocking=False)"
    program = script(f"""
client = plumeria.Client()
# An application that comes from redis-py has such a global.
lock = client.lock("a")
def work(then):
    try:
        if {replacement_of(acquire) or acquire}:
            then()
    finally:
        try:
            {replacement_of("lock.release()") or "lock.release()"}
        except plumeria.NotHeld:
            pass
def compete():
    thread = threading.Thread(target=work, args=[lambda: print("second holder")])
    thread.start()
    thread.join()
work(lambda: (compete(), compete(), print("done")))
""")
    assert program.finish() == ["done"]
