"""Extracts the documentation's Python examples and checks their output."""

import re
import textwrap
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
EXAMPLE = re.compile(r"^ *```python\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)


def programs(page: str, root: Path = ROOT) -> list[str]:
    """Return the Python examples in a page or module, given its path in the repository."""
    text = (root / page).read_text()
    return [textwrap.dedent(example) for example in EXAMPLE.findall(text)]


def not_printed(program: str, printed: str) -> list[str]:
    """Return the comments in `program` whose values are missing from the `printed` output.

    A `# value` or `# value: explanation` comment after `print(…)` states what the line prints.
    Order matters.
    """
    comments = re.findall(r"^ *print\(.*\)  # (.*)$", program, re.MULTILINE)
    lines = iter(printed.splitlines())
    return [
        comment
        for comment in comments
        if not any(line == comment or comment.startswith(f"{line}: ") for line in lines)
    ]
