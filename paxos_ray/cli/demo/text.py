"""The text for the demo, split into chunks."""

import re
import sysconfig
from collections.abc import Iterable, Iterator
from functools import cache
from itertools import accumulate, chain, cycle, groupby
from pathlib import Path
from pydoc_data import topics
from unicodedata import category


def words(text: str) -> list[str]:
    """Split text into lowercase words: letters in any script, with inner apostrophes."""
    return _word().findall(text.lower())


@cache
def _word() -> re.Pattern[str]:
    """Compile the word pattern. Combining marks, such as Hindi vowels, may follow a letter."""
    marks = "".join(mark for mark in map(chr, range(0x300, 0x20000)) if category(mark)[0] == "M")
    letters = rf"(?:[^\W\d_]++[{re.escape(marks)}]*+)++"
    return re.compile(rf"{letters}(?:['’]{letters})*+")


def sample_text(least: int) -> Iterator[str]:
    """Yield text that ships with Python until `least` words are reached or it runs out.

    The help topics come first, then the standard library modules, sorted by name. They are
    identical in every installation of a given Python version.
    """
    modules = sorted(Path(sysconfig.get_path("stdlib")).glob("*.py"))
    texts = chain(
        (topics.topics[topic] for topic in sorted(topics.topics)),
        (module.read_text("utf-8", "replace") for module in modules),
    )
    total = 0
    for text in texts:
        if total >= least:
            return
        total += len(words(text))
        yield text


def chunks(texts: Iterable[str], least: int, size: int) -> list[str]:
    """Split `texts` at line ends into chunks of about `size` words.

    If there are fewer than `least` words, the text is repeated. Raises `ValueError` if there are no
    words.
    """
    counted = ((line, len(words(line))) for text in texts for line in text.splitlines())
    lines = [(line, count) for line, count in counted if count]
    if not lines:
        raise ValueError("the text has no words")
    total = sum(count for _, count in lines)
    repeated = cycle(tuple(lines))
    while total < least:
        lines.append(next(repeated))
        total += lines[-1][1]
    # Start a new chunk once the preceding lines reach the next multiple of `size` words.
    before = accumulate((count for _, count in lines), initial=0)
    groups = groupby(zip(lines, before, strict=False), key=lambda pair: pair[1] // size)
    return ["\n".join(line for (line, _), _ in chunk) for _, chunk in groups]
