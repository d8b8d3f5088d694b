"""Runs the bank.py workload for the duration given on the command line."""

import random
import shlex
from pathlib import Path

import pytest

import bank
import servers


@pytest.mark.timeout(0)
def test_each_balance_matches_its_transfers(pytestconfig):
    options = pytestconfig.option
    seed = random.randrange(10**9) if options.seed is None else options.seed
    earlier = None
    if options.careless is not None:
        earlier = Path(options.careless).resolve()
        # An empty path is what a shell passes after a failed build.
        assert options.careless and (earlier / "lock-server").is_file(), (
            f"--careless needs a directory with lock-server, not {options.careless!r}"
        )
    assert not (earlier and options.no_fence), "--careless needs the fence"

    words = ["tests/scripts/campaign", "bank", f"--seed={seed}"]
    words.append(f"--minutes={options.minutes:g}")
    if earlier:
        words.append(f"--careless={earlier}")
    if options.no_fence:
        words.append("--no-fence")
    print(f"repeat it with: {shlex.join(words)}")

    try:
        assert bank.run(options.minutes, not options.no_fence, earlier, seed)
    except servers.Missing as missing:
        pytest.skip(f"the workload with PostgreSQL: {missing}")
