"""A disk that acknowledges a write and keeps the old content.

The operating system's cache hides the loss until it evicts the page, which can be at any later
time. The old page is therefore put back after the write has ended, when no read-back can see it.
"""

from pathlib import Path
from typing import NamedTuple


class PageWrite(NamedTuple):
    """The place of a write, and the content that it replaced."""

    name: str
    offset: int
    replaced: bytes

    def lose(self, folder: Path) -> None:
        with (folder / self.name).open("r+b") as file:
            file.seek(self.offset)
            file.write(self.replaced)


def writes_between(name: str, before: bytes, after: bytes, page_bytes: int) -> list[PageWrite]:
    """The page writes that turned one content of a file into the other."""
    before = before.ljust(len(after), b"\0")[: len(after)]
    return [
        PageWrite(name, offset, before[offset : offset + page_bytes])
        for offset in range(0, len(after), page_bytes)
        if before[offset : offset + page_bytes] != after[offset : offset + page_bytes]
    ]
