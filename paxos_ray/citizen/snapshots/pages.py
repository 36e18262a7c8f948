"""Fetches the pages of a donor's state file. `rows` then fetches what has changed since."""

import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Final

from paxos_ray.citizen.snapshots import rows
from paxos_ray.storage.page_copy import PageDraft
from paxos_ray.storage.page_source import PagePart, PageRequest
from paxos_ray.wire.requests import ReadPages

if TYPE_CHECKING:
    from paxos_ray.transport.part_calls import Answer, PartCalls

_POLL_INTERVAL_S: Final = 0.02


class PageFetcher:
    """Copies pages from the citizen `donor` into `draft`.

    `before_request` is called before each request to the donor.
    """

    def __init__(
        self, donor: PartCalls, draft: PageDraft, before_request: Callable[[], None]
    ) -> None:
        self.is_complete = False
        """Whether `parts` reached the last page, rather than being rejected by the donor."""
        self._donor = donor
        self._draft = draft
        self._before_request = before_request
        self._request = PageRequest()
        self._asked_at = 0.0

    def parts(self) -> Iterator[PagePart]:
        """Yield the parts. Write each part before requesting the next.

        Can raise `CallFailed` or `StorageError`.
        """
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
        """Keep the donor from purging its marks. Call this often while checking the draft."""
        if time.monotonic() - self._asked_at >= rows.REMINDER_INTERVAL_S:
            self._ask()

    def _ask(self) -> Answer[tuple[Any, ...] | None]:
        self._before_request()
        self._asked_at = time.monotonic()
        request = ReadPages(ticket=self._request.ticket, digests=self._request.digests)
        return self._donor.request(request)
