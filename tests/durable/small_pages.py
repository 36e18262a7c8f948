"""Shrinks the store's pages, so that short tests exercise the code that reads several pages."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from paxos_ray.machines.actors.methods import fetch_methods, run_methods
from paxos_ray.machines.actors.schema import inline_parts

_PAGE_BYTES_BY_SEED = (None, 1, None, 400)


@contextmanager
def small_pages(page_bytes: int | None = 1) -> Iterator[None]:
    """Limit pages of journals, output, mail, replies and items in this process.

    A page always contains at least one row. None keeps the normal size."""
    with pytest.MonkeyPatch.context() as patch:
        if page_bytes is not None:
            patch.setattr(fetch_methods, "LOAD_BYTES", page_bytes)
            patch.setattr(run_methods, "PAGE_BYTES", page_bytes)
            # A short journal is normally stored in its run's record, and read in one piece.
            patch.setattr(inline_parts, "MAX_JOURNAL_BYTES", page_bytes)
        yield


def page_bytes_for(seed: int) -> int | None:
    """Choose a fuzz test's page size. Odd seeds get one row or a few rows per page."""
    return _PAGE_BYTES_BY_SEED[seed % len(_PAGE_BYTES_BY_SEED)]
