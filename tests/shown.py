"""Extracts the Python examples of the documentation, and checks their output."""

from __future__ import annotations

import re
import textwrap
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
EXAMPLE = re.compile(r"^ *```python\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)


def programs(page: str) -> list[str]:
    """The Python examples of a page or a module, given by its path in the repository."""
    text = (ROOT / page).read_text()
    return [textwrap.dedent(example) for example in EXAMPLE.findall(text)]


def not_printed(program: str, printed: str) -> list[str]:
    """Return the comments in `program` whose values are missing in the output `printed`. After
    `print(…)`, a comment `# value` or `# value: explanation` says what the line prints. The order
    counts."""
    comments = re.findall(r"^ *print\(.*\)  # (.*)$", program, re.MULTILINE)
    lines = iter(printed.splitlines())
    return [
        comment
        for comment in comments
        if not any(line == comment or comment.startswith(f"{line}: ") for line in lines)
    ]
