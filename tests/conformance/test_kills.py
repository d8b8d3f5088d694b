"""Measures how quickly another process can acquire a lock that a killed process was
using.
"""

import time

from stage import Stage

# The time that counts as prompt, in ms.
PROMPT_MS = 100
# Number of processes that are killed in each case.
KILLS = 100


def test_another_process_gets_the_lock_of_a_killed_one(stage: Stage) -> None:
    other = stage.client()
    other.use("other", 1)
    for case, uses in (("once", 1), ("ten times", 10), ("in a loop, then a rest", 0)):
        times_ms, grants = [], 0
        for number in range(KILLS):
            name, client = f"{uses}/{number}", stage.client()
            if uses:
                client.send("last", name, uses)
            else:
                client.use(name, 2000)
                time.sleep(0.5)
                client.kill()
            client.process.wait()
            started = time.monotonic()
            answer = other.ask("acquire", name, "exclusive", 1000)
            grants += answer[0] == "granted"
            times_ms.append(1000 * (time.monotonic() - started))
        prompt = sum(ms <= PROMPT_MS for ms in times_ms)
        worst = max(times_ms)
        print(
            f"{case}: {prompt} of {KILLS} within {PROMPT_MS} ms, worst {worst:.0f} ms"
        )
        assert grants > 0, "each lock has waited for the end of its lease"
