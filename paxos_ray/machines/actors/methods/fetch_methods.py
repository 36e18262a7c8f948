"""The query that hosts use to read the store.

While one read is in flight, a host batches new requests for the next. Each is a `FetchRequest`, a
tuple that starts with its kind. The responses come back in the same order, as plain tuples whose
fields are defined in `schema.answers`.

A request for a run's journal or an actor's items includes the epoch in which the host owns the
slot. In any other epoch it returns None, because another host may have changed those rows, which
would make the pages of one read inconsistent.
"""

from collections.abc import Sequence
from sys import maxsize
from typing import TYPE_CHECKING, Any, Final

from paxos_ray.machines.actors.methods.base import LOAD_BYTES, ROW_BYTES, StoreBase, take
from paxos_ray.machines.actors.schema.answers import (
    HostView,
    MailPage,
    Owner,
    RepliesPage,
    StartHints,
    StoredResult,
)
from paxos_ray.machines.actors.schema.erasure_rows import RESULT_ERASED
from paxos_ray.machines.actors.schema.item_rows import (
    ITEM_BYTES,
    PAGE_REQUEST,
    PageRequest,
)
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.retention_rows import holder_in
from paxos_ray.machines.actors.schema.rows import (
    CREATIONS,
    Mail,
    StoredReplies,
    plain,
)
from paxos_ray.machines.actors.schema.run_rows import (
    NO_VERSION,
    PAGE_FIELDS,
    RUN_KEYS,
    UNKNOWN_RUN,
    RunKey,
    RunVersion,
)
from paxos_ray.machines.actors.turns.hosts import SLOT
from paxos_ray.machines.errors import (
    InvalidArguments,
)
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.method_spec import query, since
from paxos_ray.machines.values.argument_kinds import (
    TUPLE,
    list_of,
)
from paxos_ray.machines.values.paged_snapshot import Fields

if TYPE_CHECKING:
    from paxos_ray.machines.actors.schema.fetch_requests import FetchRequest

_CREATION_FLAGS: Final[tuple[list[bool], ...]] = [], [True]  # see `Feature.WAITING_CREATIONS`
_MAX_SURVIVORS: Final = 10_000  # their pointers go in one commit


class FetchMethods(StoreBase):
    """`ActorStore` mixin for host reads."""

    __slots__ = ()

    @query(requests=list_of(TUPLE))
    def fetch(self, requests: list[FetchRequest]) -> list[Any]:
        """Serve a host's requests in order until the responses reach `LOAD_BYTES`.

        `durable.host.store_client` has a method for each kind of request.
        """
        answers = []
        left = LOAD_BYTES
        if len(requests) > 1 and self._tables.place is not None:
            self._prefetch(requests)
        for request in requests:
            answer, size = self._fetch(request, left)
            answers.append(answer)
            left -= size + ROW_BYTES
            if left <= 0:
                break
        return answers

    @since(Feature.TURN_KEYS)
    @query(made=RUN_KEYS)
    def unrepeated_cleanups(self, made: list[tuple[str, str]]) -> list[tuple[str, str, bool]]:
        """See `TurnKeys.unrepeated_cleanups`."""
        return self.island.turn_keys.unrepeated_cleanups(made)

    def _prefetch(self, requests: Sequence[Fields]) -> None:
        """Read the rows for many requests from the state file in one batch, for speed."""
        actors = []
        runs = []
        for request in requests:
            match request:
                case "state and failure", str(key), *_:
                    actors.append(key)
                case "journal and version", str(key), _, str(id), _:
                    runs.append((key, id))
                case "start", str(key), _, str(id), *_:
                    actors.append(key)
                    runs.append((key, id))
        self._tables.states.prefetch(actors)
        self._tables.runs.prefetch(runs)

    def _fetch(self, request: Fields, left: int) -> tuple[object, int]:
        """Return one request's response and its size. Pages end after `left` bytes."""
        match request:
            case "state and failure", str(key), *creations if creations in _CREATION_FLAGS:
                return self._fetch_actor(key, bool(creations))
            case "journal and version", str(key), int(epoch), str(id), int(start):
                return self._fetch_journal((key, id), epoch, start, left)
            case "start", str(key), int(epoch), str(id), *creations if creations in _CREATION_FLAGS:
                actor, size = self._fetch_actor(key, bool(creations))
                page, _ = self._fetch_journal((key, id), epoch, maxsize, left)
                return (actor, page, self._is_outdated(slot_of(key))), size  # a `LoadedStart`
            case "items", str(key), int(epoch), wanted if PAGE_REQUEST.fits(wanted):
                if self._hosts.slots[slot_of(key)].epoch != epoch:
                    return None, 0  # rule "consistent items"
                items = self._items.page(key, PageRequest._make(wanted), left)
                return items.plain(), items.size
            case "survivors", str(key), int(epoch), int(limit_bytes):
                if self._hosts.slots[slot_of(key)].epoch != epoch:
                    return None, 0
                survivors = self._items.survivors(key, limit_bytes, _MAX_SURVIVORS)
                return plain(survivors), ROW_BYTES * sum(len(each.keys) for each in survivors)
            case "epoch", index if SLOT.fits(index):
                slot = self._hosts.slots[index]
                return tuple(Owner(slot.host, slot.epoch)), 0
            case "outdated", index if SLOT.fits(index):
                return self._is_outdated(index), 0
            case ("start hints",):
                admits_runs = not self._permits.limits_runs
                return tuple(StartHints(admits_runs, bool(self._tables.run_attributes))), 0
            case "replies", str(caller), int(index), int(after):
                if caller not in self._callers:
                    return None, 0  # its session has ended: rule "low-water mark"
                stored = self._callers.replies(caller, index, after)
                commits, is_last, size = take(stored, _size_of_replies, left)
                mark = self._callers.mark(caller, index)
                return RepliesPage(mark, commits, is_last).plain(), size
            case "mail", index, int(after) if SLOT.fits(index):
                waiting = self._mail.waiting(index, after)
                messages, is_last, size = take(waiting, _size_of_mail, left)
                last_message = self._hosts.slots[index].last_message if is_last else None
                return MailPage(dict(messages), last_message).plain(), size
            case "result or quota", str(key):
                return self._fetch_result(key)
            case "turn key", str(key), bytes(stamp):
                answer = self.island.turn_keys.look_up(self.name, key, stamp)
                return tuple(answer), len(answer.reply)
            case "view", str(host):
                if (slots := self._hosts.view(host)) is None:
                    return None, 0
                return HostView(slots, self.island.full()).plain(), 0
            case "state", str(key):  # for checks, which must read nothing ahead
                if (found := self._states.get(key)) is None:
                    return None, 0
                run_id = self._runs.active(key)
                size = ITEM_BYTES + len(key) + len(found.state) + len(found.timers)
                return ((*found, run_id) if run_id else tuple(found)), size
        raise InvalidArguments("fetch: a request is malformed")

    def _fetch_actor(self, key: str, checks_creations: bool) -> tuple[Fields | bool | None, int]:
        """Fetch a `LoadedActor` without trailing empty fields, or None if there is no actor.

        With `checks_creations`, returns True for a missing actor that has a waiting creation.
        """
        if (actor := self._states.get(key)) is None:
            if checks_creations and any(m.method in CREATIONS for m in self._mail.for_actor(key)):
                return True, 0
            return None, 0
        size = ITEM_BYTES + len(key) + len(actor.state) + len(actor.timers)
        run_id = self._runs.active(key)
        if self._runs.versions.failed.get(key):
            return (*actor, run_id, True), size
        return ((*actor, run_id) if run_id else tuple(actor)), size

    def _fetch_journal(
        self, name: RunKey, epoch: int, start: int, left: int
    ) -> tuple[Fields | None, int]:
        """Fetch a `RunPage` without trailing empty fields, or None if the host lost the slot."""
        key, id = name
        slot = self._hosts.slots[slot_of(key)]
        if slot.epoch != epoch:
            return None, 0
        if (run := self._runs.get(key, id)) is None:
            return UNKNOWN_RUN[:PAGE_FIELDS], 0
        page = self._runs.journals.page(run, is_output=False, start=start, limit_bytes=left)
        answer: Fields = page[:PAGE_FIELDS]
        version = self._runs.versions.if_any(run)
        if version == RunVersion(slot.version):  # the host assumes its own version by default
            version = NO_VERSION
        if tenant := self._tables.attributes_of(name).tenant:
            answer += tuple(version), tenant
        elif version != NO_VERSION:
            answer += (tuple(version),)
        return answer, sum(ITEM_BYTES + len(row) for row in page.rows)

    def _fetch_result(self, key: str) -> tuple[Fields | bool | None, int]:
        """Fetch the `StoredResult` for an idempotency key.

        For a new key, the response is whether there is space for it, or None if the island has
        reached its quota. New keys from an erased run's steps count as erased.
        """
        found = self.island.stored_result(self.name, key)
        if not isinstance(found, tuple):
            holder = holder_in(key)
            if holder and any(store.has_fenced(holder) for store in self.island.stores.values()):
                return tuple(StoredResult(RESULT_ERASED, b"")), 0
            return found, 0
        # A message's key stores the result of `post` instead of a reply.
        reply = StoredResult._make(found).reply
        return found, len(reply) if type(reply) is bytes else 0


def _size_of_replies(commit: StoredReplies) -> int:
    return sum(map(len, commit.replies)) + ROW_BYTES * len(commit.replies)


def _size_of_mail(numbered: tuple[int, Mail]) -> int:
    _, mail = numbered
    return len(mail.payload)
