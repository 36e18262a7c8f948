"""Stores a turn's large item changes in packs, in the turn's thread and before its commit.

Each pack is sent to the voters, archived, and lent. Only then does the turn end, so a slow disk or
archive delays this actor and nothing else. The store accepts the pointers only while the loan
lasts, so a committed item is never missing. See `machines.actors.turns.items`.

The same turn moves the surviving items out of its actor's sparse packs, which frees those packs.
"""

import os
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Final

from paxos_ray.client import blocking
from paxos_ray.client.large_values import CallDeadline, is_stored
from paxos_ray.durable.calling.large_values import Loan
from paxos_ray.durable.calling.packed_items import PackReader
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns import packing
from paxos_ray.durable.host.turns.failures import failure
from paxos_ray.durable.host.turns.packing import Pack, Packer
from paxos_ray.durable.host.turns.turn_results import Outcome, TurnKind
from paxos_ray.durable.runtime.shared_host import SharedHost
from paxos_ray.machines.actors.schema.item_rows import NONCE_BYTES, Survivors
from paxos_ray.machines.errors import IslandFull, TurnCancelled
from paxos_ray.machines.level import Feature
from paxos_ray.retry import Deadline
from paxos_ray.system import real_time
from paxos_ray.wire.errors import OutcomeUnknown, PaxosError, StorageError, TimedOut
from paxos_ray.wire.large_values import Content, JoinedValue
from paxos_ray.wire.requests import ArchiveValue

COSTLY_BYTES_PER_HOUR: Final = 1 << 30
"""A host warns if it adds more than this to an archive within an hour."""

SLOW_ARCHIVE_S: Final = 10.0
"""A host warns if a turn waits this long for the archive."""

_ANSWER_TIMEOUT_S: Final = 10.0
_RETRY_DELAY_S: Final = 0.2


class ItemPacker:
    """Packs the items of one host's turns."""

    def __init__(self, shared: SharedHost) -> None:
        self._shared = shared
        self._client = shared.client
        self._warn = shared.runner.warn
        self.reader = PackReader(shared.client)
        self.loans: dict[Turn, list[Loan]] = {}
        """The packs of the turns whose outcomes may still be committed."""
        self._hour_began = real_time.monotonic()
        self._archived_bytes = 0  # in that hour

    def pack(self, turn: Turn, outcome: Outcome) -> Outcome:
        """Return an outcome with item changes as it must be committed. Blocks while uploading."""
        is_due = turn.actor.has_sparse_packs or packing.is_large(outcome.items, packing.SIZES)
        is_stored = not (outcome.is_query or turn.actor.is_copy or outcome.state == b"")
        if not (is_due and is_stored) or self._client.level < Feature.PACKED_ITEMS:
            return outcome
        loans: list[Loan] = []
        new_nonce = partial(os.urandom, NONCE_BYTES)
        packer = Packer(packing.SIZES, new_nonce, partial(self._lend, turn, outcome, loans))
        try:
            survivors = self._survivors(turn, outcome)
            own = packer.pack(outcome.items, outcome.version)
            return outcome._replace(packed=[*self._move(packer, survivors, outcome), *own])
        except (IslandFull, TurnCancelled) as error:
            turn.instance = None  # it has the changes
            return failure(error)._replace(retry=True)
        finally:
            with self._shared.changing():
                self.loans[turn] = loans

    def end_loans(self) -> None:
        """End the loans that no commit needs anymore. The caller must hold the lock."""
        for turn in list(self.loans):
            slot = turn.actor.slot
            if slot.forgotten or turn.is_cancelled:
                _end(self.loans.pop(turn))
            elif turn not in slot.running:  # its outcome is recorded
                turn.actor.after_commits(partial(self._end_loans_of, turn))

    def _end_loans_of(self, turn: Turn) -> None:
        _end(self.loans.pop(turn, []))

    def _survivors(self, turn: Turn, outcome: Outcome) -> list[Survivors]:
        """Read the items in the actor's sparse packs, once its earlier turns are committed.

        The wait also keeps an actor from having the packs of several turns in flight.
        """
        answer = Future[list[Survivors]]()
        written = sum(sum(map(len, each.items)) for each in outcome.items)
        with self._shared.changing() as host:
            if not (turn.is_cancelled or turn.actor.slot.forgotten):
                limit_bytes = max(packing.SIZES.most, 2 * written)
                host.store.load_survivors(turn.actor, limit_bytes, answer.set_result)
        while True:
            self._check_wanted(turn)
            with suppress(TimeoutError):
                return answer.result(_RETRY_DELAY_S)

    def _move(self, packer: Packer, survivors: list[Survivors], outcome: Outcome) -> list[Pack]:
        """Pack survivors again. Those that cannot be read or stored now stay where they are."""
        packs = []
        with suppress(IslandFull):
            for collection, pointers in packing.to_move(survivors, outcome.items).items():
                found = self.reader.fetch(pointers.values(), CallDeadline("moving items", None))
                items = {key: found[each] for key, each in pointers.items() if each in found}
                packs += packer.move(collection, items)
        return packs

    def _lend(self, turn: Turn, outcome: Outcome, loans: list[Loan], parts: list[bytes]) -> str:
        """Store a pack, waiting through outages, and return its digest."""
        value = JoinedValue(parts)
        subject = f"the changes of {turn.method}"
        archive = partial(self._archive, turn)
        while True:
            self._check_wanted(turn)
            try:
                loans.append(Loan(self._client, value, subject, before_key=archive))
                return value.content.id
            except TimedOut, OutcomeUnknown:
                pass
            except PaxosError as error:
                # A run's steps have already happened, and a message must not become a dead letter.
                is_reported = turn.kind is TurnKind.CALL and outcome.run is None
                if is_reported and isinstance(error, StorageError):
                    raise IslandFull(f"the call was undone: {error}") from None
                self._check_wanted(turn)
                self._warn(f"a turn is waiting, because {error}")
            blocking.sleep(_RETRY_DELAY_S)

    def _archive(self, turn: Turn, content: Content) -> None:
        """Wait until the island's archive, if any, has a pack.

        The archive's log then never waits for the pack, and citizens can delete it at any time.
        Raises `TimedOut` if the pack must be sent again. It has no key yet, so new voters lack it.
        """
        stores = self._client.link.value_stores
        deadline = CallDeadline("archiving a large value", None)
        patience = Deadline(SLOW_ARCHIVE_S)
        request = ArchiveValue(content=tuple(content))
        while True:
            self._check_wanted(turn)
            next_attempt = Deadline(_RETRY_DELAY_S)
            _, living = stores.voters(_ANSWER_TIMEOUT_S)
            for call in [stores.ask(id, request) for id in living]:
                answer = deadline.result(call, _ANSWER_TIMEOUT_S)
                if answer == ArchiveValue.ARCHIVED:
                    self._count_archived(content.size)
                if answer in (ArchiveValue.ARCHIVED, ArchiveValue.NO_ARCHIVE):
                    return
            if living and patience.expired:
                self._warn(
                    f"{turn.method} is waiting for the island's archive to accept its large "
                    "changes. Run `paxos-ray status` to see whether the archive is slow or failing"
                )
            if not is_stored(stores, content, deadline):  # asking also keeps it from expiring
                raise TimedOut("the voters no longer have the pack")
            blocking.sleep(next_attempt.left_s())

    def _count_archived(self, size: int) -> None:
        now = real_time.monotonic()
        if now - self._hour_began > 3_600:
            self._hour_began = now
            self._archived_bytes = 0
        self._archived_bytes += size
        if self._archived_bytes > COSTLY_BYTES_PER_HOUR:
            self._warn(
                f"these actors added more than {COSTLY_BYTES_PER_HOUR / 1e9:.2g} GB to the "
                "island's archive within an hour, and it keeps every version. Pass a shorter "
                "`keep`, or move them to an island that has backups instead of an archive"
            )

    def _check_wanted(self, turn: Turn) -> None:
        is_over = self._client.closed or not self._shared.is_serving()
        if is_over or turn.is_cancelled or turn.actor.slot.forgotten:
            raise TurnCancelled(f"{turn.method} was cancelled before its changes were stored")


def _end(loans: list[Loan]) -> None:
    for loan in loans:
        loan.end()
