"""The text of the demo is split into words and chunks, without losing any words."""

from collections import Counter
from itertools import islice

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_ray.cli.commands.word_count import chunks, sample_text, words


def test_words() -> None:
    assert words("Don't count 12 of THE Größe—l’été_x 3rd.") == [
        "don't", "count", "of", "the", "größe", "l’été", "x", "rd",
    ]  # fmt: skip
    assert words("") == words("12 + 3_4 = ''") == []
    assert words("हिन्दी में İZMİR x\u0302y") == ["हिन्दी", "में", "i\u0307zmi\u0307r", "x\u0302y"]


@pytest.mark.slow
@given(st.lists(st.text(alphabet="ab '\n.1", max_size=40), max_size=6), st.integers(1, 9))
def test_chunks_hold_every_word_once(texts: list[str], size: int) -> None:
    whole = Counter(word for text in texts for word in words(text))
    if not whole:
        with pytest.raises(ValueError, match="no word"):
            chunks(texts, 1, size)
        return
    cut = chunks(texts, 1, size)
    assert Counter(word for chunk in cut for word in words(chunk)) == whole
    assert all(words(chunk) for chunk in cut)


def test_a_short_input_is_repeated() -> None:
    cut = chunks(["one two\nthree"], 8, 3)
    assert cut == ["one two\nthree", "one two\nthree", "one two"]


@pytest.mark.slow
def test_the_generated_text_is_long_enough_and_always_the_same() -> None:
    texts = list(sample_text(200_000))
    assert 200_000 <= sum(len(words(text)) for text in texts) < 240_000
    assert list(islice(sample_text(300_000), len(texts))) == texts
    assert list(sample_text(1)) == texts[:1]
