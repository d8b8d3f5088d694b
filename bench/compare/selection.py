"""The options that select the cases and interfaces of a benchmark."""

import argparse


def parse_with_choices(
    parser: argparse.ArgumentParser, choices: dict[str, list[str]]
) -> argparse.Namespace:
    """Adds a list option for each key, and checks those options and --rounds."""
    for flag, known in choices.items():
        parser.add_argument(
            f"--{flag}",
            type=lambda text: text.split(","),
            default=known,
            help=f"comma-separated, from: {', '.join(known)}",
        )
    options = parser.parse_args()
    for flag, known in choices.items():
        if unknown := [name for name in getattr(options, flag) if name not in known]:
            parser.error(f"--{flag} has {unknown[0]!r}; choose from {', '.join(known)}")
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    return options
