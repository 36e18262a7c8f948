"""Recognizes the digests that Python 3.11 to 3.13 wrote into journals before version 5.

Those Pythons identify some lambdas and HTTP statuses differently. A journal does not name its
Python, so a replay uses an earlier Python's digest wherever the journal contains it.
"""

from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar
from typing import Final

from paxos_ray.durable.workflows.journal import Entry

imitated_python: ContextVar[int] = ContextVar("paxos_ray imitated Python", default=14)
"""The minor version of the Python whose digests are being computed."""

FORMER_STATUS_NAMES: Final = {
    413: "REQUEST_ENTITY_TOO_LARGE",
    414: "REQUEST_URI_TOO_LONG",
    416: "REQUESTED_RANGE_NOT_SATISFIABLE",
    422: "UNPROCESSABLE_ENTITY",
}
"""The names that members of `HTTPStatus` had before Python 3.13."""


def on_earlier_pythons[T](compute: Callable[[], T]) -> Iterator[T]:
    """Yield the result of `compute` for Python 3.13, and for 3.12, whose digests 3.11 shares."""
    for minor in (13, 12):
        token = imitated_python.set(minor)
        try:
            result = compute()
        finally:
            imitated_python.reset(token)
        yield result


class RecordedDigests:
    """Chooses the digests for one run's steps and messages, given its journal's `entries`."""

    def __init__(self, entries: Iterable[Entry]) -> None:
        self._recorded = {
            *(key.split(":")[-2].partition(".")[0] for entry in entries for key in entry.began),
            *(sent.rpartition(":")[2] for entry in entries for sent in entry.sent),
        }
        self._chosen: dict[str, str] = {}

    def choose(
        self, compute: Callable[[], str], trace: Callable[[str], str] = lambda digest: digest
    ) -> str:
        """Return the digest from `compute` that the journal uses, by default this Python's.

        `trace` maps a digest to the one that it leaves in the journal.
        """
        own = compute()
        if own not in self._chosen and trace(own) not in self._recorded:
            for digest, traced in on_earlier_pythons(lambda: (each := compute(), trace(each))):
                if traced in self._recorded:
                    self._chosen[own] = digest
                    break
        return self._chosen.get(own, own)
