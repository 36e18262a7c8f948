"""The base of the handles that workflows tell apart by what they refer to."""

from __future__ import annotations


class Identified:
    """A handle that counts by its `_identifiers` in the digest of a step or a message. Any other
    object of this package counts only by the name of its class."""

    __slots__ = ()

    def _identifiers(self) -> tuple[object, ...]:
        """The names and keys of what it refers to. Only strings, integers and UUIDs count.

        Journals have digests of these, so a release that returns anything else pauses the open runs
        of its users. `tests/released/test_jobs.py` checks that."""
        raise NotImplementedError
