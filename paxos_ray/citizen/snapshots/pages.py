"""Fetches the pages of a donor's state file. `rows` then fetches what has changed since."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Final

from paxos_ray.citizen.snapshots import rows
from paxos_ray.retry import Deadline
from paxos_ray.storage.page_copy import PageDraft
from paxos_ray.storage.page_source import PagePart, PageRequest
from paxos_ray.wire.requests import PART_INTERVAL_S, ReadPages

if TYPE_CHECKING:
    from paxos_ray.transport.part_calls import Answer, PartCalls

_POLL_INTERVAL_S: Final = 0.02


class PageFetcher:
    """One copy from the citizen `donor` into a `draft`. `before_request` is called before each
    request to the donor."""

    def __init__(
        self, donor: PartCalls, draft: PageDraft, before_request: Callable[[], None]
    ) -> None:
        self.is_complete = False
        """Whether `parts` has ended with the last page, and not with the donor's refusal."""
        self._donor = donor
        self._draft = draft
        self._before_request = before_request
        self._request = PageRequest()
        self._asked_at = 0.0

    def parts(self) -> Iterator[PagePart]:
        """The parts, each of which must be written before the next is taken. Raises `CallFailed`
        and `StorageError`."""
        call = self._ask()
        next_page = -1
        while not self.is_complete:
            answer = rows.answer_to(call, self._ask, is_patient=self._draft.size_bytes > 0)
            if answer is None:
                return
            part = PagePart(*answer)
            if part.next_page == next_page and not part.pieces:  # the donor is not ready
                time.sleep(_POLL_INTERVAL_S)
            next_page = part.next_page
            self.is_complete = not part.ticket
            self._request = self._draft.request_after(part)
            if not self.is_complete:
                call = self._ask()  # the donor reads the next part while this one is written
            yield part

    def remind_donor(self) -> None:
        """Call this often while the draft is checked, so that the donor keeps its marks."""
        if time.monotonic() - self._asked_at >= rows.REMINDER_INTERVAL_S:
            self._ask()

    def _ask(self) -> Answer[tuple[Any, ...] | None]:
        self._before_request()
        self._asked_at = time.monotonic()
        request = ReadPages(ticket=self._request.ticket, digests=self._request.digests)
        return self._donor.request(request)


class PacedPages:
    """The donor's end for receivers of 0.14. They ask by Ray, and as fast as they can, which would
    fill its object store: see `transport.part_calls`. So a request that comes too soon gets a part
    without pages, after which they wait and ask again."""

    def __init__(self, read: Callable[[PageRequest], PagePart | None]) -> None:
        self._read = read
        self._pauses: dict[bytes, tuple[Deadline, PagePart]] = {}  # by the ticket for what follows

    def read(self, request: PageRequest) -> PagePart | None:
        """The next part, or an empty one."""
        self._pauses = {key: pause for key, pause in self._pauses.items() if not pause[0].expired}
        if request.ticket in self._pauses:
            return self._pauses[request.ticket][1]
        pause_ends = Deadline(PART_INTERVAL_S)
        part = self._read(request)
        if part is not None and part.ticket and part.pieces:
            self._pauses[part.ticket] = pause_ends, part._replace(pieces=[])
        return part
