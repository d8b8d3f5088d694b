"""The code samples of the manual. A page is a path in the checkout, and a language is a regular expression."""

import subprocess
from pathlib import Path

SCRIPT = Path(__file__).resolve().parents[1] / "scripts/samples"
ANY_LANGUAGE = ".*"
NO_SAMPLE = 1


def find_samples(page: str, language: str = ANY_LANGUAGE, heading: str = "") -> list[str]:
    """Returns the samples of a page, or of its section with this heading. There may be none."""
    done = subprocess.run([SCRIPT, page, language, heading], capture_output=True, text=True)
    assert done.returncode in (0, NO_SAMPLE), done.stderr
    return done.stdout.split("\f")[:-1]


def samples(page: str, language: str = ANY_LANGUAGE, heading: str = "") -> list[str]:
    """Like `find_samples`, but fails if there are none."""
    found = find_samples(page, language, heading)
    assert found, f"{page} has no sample in {language} under {heading or 'any heading'}"
    return found


def sample(page: str, containing: str, language: str = ANY_LANGUAGE) -> str:
    """Returns the only sample that contains this text."""
    found = [text for text in samples(page, language) if containing in text]
    assert len(found) == 1, f"{len(found)} samples of {page} contain {containing!r}"
    return found[0]
