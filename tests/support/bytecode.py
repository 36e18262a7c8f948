"""Compiles the test files once, instead of once in each of pytest's processes."""

from pathlib import Path

import pytest
from _pytest.assertion import rewrite


def compile_share(config: pytest.Config, files: list[Path]) -> None:
    """Add this worker's share of the test files to pytest's cache, if not already cached.

    All workers collect the files concurrently and in the same order, so in a fresh checkout none
    would benefit from the others' work. pytest has no public API for filling its cache.
    """
    state = config.stash[rewrite.assertstate_key]
    for path in files:
        cached = rewrite.get_cache_dir(path) / (path.stem + rewrite.PYC_TAIL)
        if not cached.exists() and rewrite.try_makedirs(cached.parent):
            try:
                stamp, code = rewrite._rewrite_test(path, config)
            except SyntaxError:  # reported during collection
                continue
            rewrite._write_pyc(state, code, stamp, cached)
