"""The tests' guard against a bug of Python before 3.11.8: see `tests._parse_without_gc`."""

import ast
import gc


def test_a_collection_that_parses_does_not_break_a_parse() -> None:
    def parse(*_: object) -> None:
        ast.parse("x")

    gc.callbacks.append(parse)
    try:
        assert len(ast.parse("x = [y]\n" * 5000).body) == 5000
    finally:
        gc.callbacks.remove(parse)
