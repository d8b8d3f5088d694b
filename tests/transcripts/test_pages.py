"""The commands in the manual's `console` blocks print what the manual shows. transcript.py has the rules."""

import re
import textwrap
import time
from pathlib import Path

import pytest

from samples import find_samples, samples
from shown_output import DOCS, assert_shown, block_after, matches
from transcript import differences, steps_of

PAGES = [
    f"{section}/{page.stem}"
    for section in ("guides", "operate", "clients", "reference")
    for page in sorted((DOCS / section).glob("*.md"))
    if find_samples(str(page), "console")
]


@pytest.mark.parametrize("page", PAGES)
def test_the_page_shows_the_real_output(page: str, tmp_path: Path) -> None:
    steps = steps_of(samples(f"docs/{page}.md", "console"))
    assert steps, "no line begins with '$ '"
    has_periods = any(re.search("--schedule|--once-per", step.command) for step in steps)
    first_minute = time.gmtime().tm_min
    found = differences(steps, tmp_path / "first")
    # A job's next period can begin on the minute, in which case the job runs where the page shows it being skipped.
    if found and has_periods and time.gmtime().tm_min != first_minute:
        found = differences(steps, tmp_path / "second")
    if found:
        pytest.fail("\n".join(found), pytrace=False)


def test_wrong_output_wrong_status_and_silent_failure_are_detected(tmp_path: Path) -> None:
    sample = """
        $ lockctl run a -- ./right.sh
        [output of ./right.sh]
        $ lockctl run a -- ./wrong.sh
        [output of ./right.sh]
        $ lockctl run a -- sh -c 'exit 3'
        $ echo $?
        4
        $ false
    """
    commands = [text.splitlines()[0] for text in differences(steps_of([textwrap.dedent(sample)]), tmp_path)]
    assert commands == ["$ lockctl run a -- ./wrong.sh", "$ echo $?", "$ false"]


def test_numbers_and_widths_may_differ_but_words_and_lines_may_not() -> None:
    shown = "holds   5m 3s  token 74\n"
    assert matches(shown, "holds  750 ms  token 1798909853397330\n")
    assert not matches(shown, "waits   5m 3s  token 74\n")
    assert not matches(shown, shown + shown)
    assert not matches(shown, "")


def test_the_output_must_contain_all_lines_of_a_text_block_in_order() -> None:
    place = ("operate/members", "members remove 4")
    first, second = block_after(*place).splitlines(keepends=True)
    assert_shown(*place, f"{first}another line\n{second}")
    for wrong in ("", first, second + first):
        with pytest.raises(AssertionError, match="The output lacks"):
            assert_shown(*place, wrong)
