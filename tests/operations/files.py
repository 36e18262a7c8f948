"""Finds and damages the files of islands, backups and archives."""

import contextlib
import os
from pathlib import Path
from random import Random

from tests.operations.ledger import State
from tests.operations.program import large_value
from tests.support.soon import until


def files_in(folder: Path) -> list[Path]:
    """All files below this folder, which may change meanwhile."""
    return sorted(Path(parent, name) for parent, _, names in os.walk(folder) for name in names)


def await_closed(folder: Path) -> None:
    """Wait until no process has a file below this folder open."""

    def is_open(process: Path) -> bool:
        with contextlib.suppress(OSError):
            for descriptor in (process / "fd").iterdir():
                with contextlib.suppress(OSError):
                    if os.readlink(descriptor).startswith(f"{folder}/"):
                        return True
        return False

    until(lambda: not any(map(is_open, Path("/proc").glob("[0-9]*"))))


def value_files(folder: Path, state: State) -> list[Path]:
    """The files below this folder that have a large value of this state."""
    values = [large_value(number) for number in state["large"].values()]
    found = []
    for path in files_in(folder):
        if any(parent.name.endswith("values") for parent in path.parents[:2]):
            with contextlib.suppress(FileNotFoundError):
                content = path.read_bytes()
                found += [path] if any(value in content for value in values) else []
    return found


def damage(path: Path, random: Random) -> str:
    """Flip a byte of this file, cut it, or delete it. Its other hard links stay intact. Returns
    what was done."""
    how, place = random.choice(["flip", "flip", "cut", "delete"]), random.random()
    content = bytearray(path.read_bytes())
    if how == "delete" or not content:
        path.unlink()
        return "delete"
    offset = int(place * len(content))
    if how == "flip":
        content[offset] ^= 0xFF
    else:
        del content[offset:]
    draft = path.parent.parent / "draft"
    draft.write_bytes(content)
    draft.replace(path)
    return f"{how} at byte {offset}"
