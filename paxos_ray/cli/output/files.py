"""Writes command results to a file."""

from pathlib import Path

from paxos_ray.cli.exit_codes import CommandError, Exit


def write_file(path: Path, text: str) -> None:
    """Write a results file, creating its directory if needed. Raises `CommandError`."""
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, "utf-8")
    except OSError as error:
        raise CommandError(f"{path} could not be written: {error.strerror}", Exit.BROKEN) from None
