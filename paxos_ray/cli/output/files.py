"""Writes the results of a command to a file."""

from __future__ import annotations

from pathlib import Path

from paxos_ray.cli.exit_codes import CommandError, Exit


def write_file(path: Path, text: str) -> None:
    """Write a file with results, and create its directory if necessary. Raises `CommandError`."""
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, "utf-8")
    except OSError as error:
        raise CommandError(f"{path} could not be written: {error.strerror}", Exit.BROKEN) from None
