"""Tracks the requests that runs have yet to answer, and stores their replies.

A request travels as a signal. It always has an idempotency key, which the client generates if the
caller gives none, and its reply becomes that key's result. Replies therefore expire, count toward
the quota, are retained by steps and are erased exactly as other results are.

A run can take longer to answer than the key lasts, so each unanswered request also has a row here.
The row is removed with the reply, or when the run can no longer continue. A failed run keeps its
rows, since a retry delivers its requests again.
"""

from collections.abc import Iterable
from typing import Final

from paxos_ray.machines.actors.runs.island_services import IslandServices
from paxos_ray.machines.actors.runs.values import digest_in, stored_keys
from paxos_ray.machines.actors.schema.erasure_rows import alias_of, is_hashed
from paxos_ray.machines.actors.schema.request_rows import (
    MIN_REPLY_TTL_MS,
    OpenRequest,
    ReplyRow,
    key_tag_in,
    reply_topic,
)
from paxos_ray.machines.actors.schema.retention_rows import RUN_HOLDER_LENGTH, holder_in, tag_of
from paxos_ray.machines.actors.schema.rows import Number, Plain, parser_of
from paxos_ray.machines.actors.schema.run_rows import (
    MAX_EVENT_REPLY_BYTES,
    RUN_RESULT,
    ResultEvent,
    RunRecord,
)
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import TooManyMessages
from paxos_ray.machines.standard.table import span

MAX_OPEN_REQUESTS: Final = 10_000
"""The limit on one run's unanswered requests. It is part of `Feature.REPLIES`."""


class OpenRequests:
    """A view of the unanswered requests of one `run` in a `group`."""

    __slots__ = ("_group", "_island", "_run", "_tables")

    def __init__(self, tables: Tables, island: IslandServices, group: str, run: RunRecord) -> None:
        self._tables = tables
        self._island = island
        self._group = group
        self._run = run

    def find(self, idempotency_key: str) -> OpenRequest | None:
        """Return the unanswered request with this key, if any."""
        return self._tables.open_requests.get((self._run.number, tag_of(idempotency_key)))

    def check_capacity(self) -> None:
        """Raise `TooManyMessages` if the run cannot accept another request."""
        if self._tables.open_requests_per_run.get(self._run.number, 0) >= MAX_OPEN_REQUESTS:
            raise TooManyMessages(
                f"the request was not sent: the run {self._run.id!r} has {MAX_OPEN_REQUESTS:,} "
                "unanswered requests. Try again later, and check that its workflow calls reply or "
                "fail for each request"
            )

    def add(self, request: OpenRequest) -> None:
        """Record a request whose key the island is about to store."""
        self._tables.open_requests.put((self._run.number, tag_of(request.idempotency_key)), request)

    def answer(self, context: Context, replies: Iterable[Plain[ReplyRow]]) -> None:
        """Store and announce plain `ReplyRow`s. Only the first reply to a request counts."""
        run = self._run
        for request_id, reply in map(parser_of(ReplyRow), replies):
            name = run.number, key_tag_in(request_id)
            request = self._tables.open_requests.get(name)
            if request is None or request.id != request_id:
                continue
            self._tables.open_requests.pop(name)
            key = request.idempotency_key
            until = context.stamp + max(request.ttl_ms, MIN_REPLY_TTL_MS)
            self._store_reply(context, request, reply, until)
            published = reply if len(reply) <= MAX_EVENT_REPLY_BYTES else b""
            event = ResultEvent(reply_topic(key), run.number, run.created_ms, published)
            context.publish(tuple(event), RUN_RESULT)

    def values_in_replies(self, stamp: int) -> list[str]:
        """Return the digests of the large values in unexpired replies, and forget the others."""
        digests = []
        for name, until in list(self._tables.reply_values.items(*span(self._run.number))):
            _, digest = name
            if until.value < stamp:
                self._tables.reply_values.pop(name)
            else:
                digests.append(digest)
        return digests

    def clear(self) -> None:
        """Remove all of the run's rows."""
        self._tables.open_requests.clear(*span(self._run.number))
        self._tables.reply_values.clear(*span(self._run.number))

    def _store_reply(
        self, context: Context, request: OpenRequest, reply: bytes, until: int
    ) -> None:
        island = self._island
        key = request.idempotency_key
        # A step that stopped waiting and finished has freed its key, and will not free it again.
        is_of_step = bool(holder_in(key)) and isinstance(
            island.stored_result(self._group, key), tuple
        )
        results = [(key, request.digest, reply)]
        if is_hashed(key):  # an erasure must find a key that was too long to start with its actor
            results.append((alias_of(self._run.key, key), b"", b""))
        for name, digest, result in results:
            island.keys.store(self._group, name, until, digest, result)
            if is_of_step:
                island.retain_result(context, self._group, name)
        if values := stored_keys(reply):
            if is_of_step and island.is_open(holder_in(key)):
                island.values.share(context, holder_in(key)[:RUN_HOLDER_LENGTH], values)
            else:
                self._keep_values(values, until)

    def _keep_values(self, keys: Iterable[str], until: int) -> None:
        """Keep `continue_as_new` from freeing these large values while their reply is stored."""
        for key in keys:
            name = self._run.number, digest_in(key)
            earlier = self._tables.reply_values.get(name)
            if earlier is None or earlier.value < until:
                self._tables.reply_values.put(name, Number(until))
