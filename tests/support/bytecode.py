"""Compiles the test files once, instead of once in each of pytest's processes."""

from __future__ import annotations

from pathlib import Path

import pytest
from _pytest.assertion import rewrite


def compile_share(config: pytest.Config, files: list[Path]) -> None:
    """Put this worker's share of the test files into pytest's cache, unless they are in it.

    All workers collect the files in the same order at the same time, so in a new checkout none
    would find the others' results. pytest has no public way to fill its cache."""
    state = config.stash[rewrite.assertstate_key]
    for path in files:
        cached = rewrite.get_cache_dir(path) / (path.stem + rewrite.PYC_TAIL)
        if not cached.exists() and rewrite.try_makedirs(cached.parent):
            try:
                stamp, code = rewrite._rewrite_test(path, config)
            except SyntaxError:  # the collection reports it
                continue
            rewrite._write_pyc(state, code, stamp, cached)
