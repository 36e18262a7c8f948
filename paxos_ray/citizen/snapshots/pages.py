"""Fetches the pages of a donor's state file. `rows` then fetches what has changed since."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Final

from paxos_ray.citizen.snapshots import rows
from paxos_ray.storage.page_copy import PageDraft
from paxos_ray.storage.page_source import PagePart, PageRequest
from paxos_ray.wire.requests import ReadPages

if TYPE_CHECKING:
    from paxos_ray.transport.peer import Peer, PendingRequest

_POLL_INTERVAL_S: Final = 0.02


class PageFetcher:
    """One copy from the citizen `donor` into a `draft`. `before_request` is called before each
    request to the donor."""

    def __init__(self, donor: Peer, draft: PageDraft, before_request: Callable[[], None]) -> None:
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
            if part.next_page == next_page and not part.pieces:  # the donor moves its journal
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

    def _ask(self) -> PendingRequest[tuple[Any, ...] | None]:
        self._before_request()
        self._asked_at = time.monotonic()
        request = ReadPages(ticket=self._request.ticket, digests=self._request.digests)
        return self._donor.request(request)
