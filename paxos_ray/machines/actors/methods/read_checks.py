"""Checks a host's reads against this replica's rows before accepting its commit."""

from paxos_ray.machines.actors.methods.base import LOAD_BYTES, StoreBase
from paxos_ray.machines.actors.schema.rows import (
    SlotReads,
    checksum_of,
    checksum_of_id,
    checksum_of_mail,
)
from paxos_ray.machines.actors.schema.run_rows import QUEUED, SIGNAL_RUN
from paxos_ray.machines.values.paged_snapshot import Fields


class ReadChecks(StoreBase):
    """`CommitMethods` mixin that verifies reads."""

    __slots__ = ()

    def _refuse_misread(self, slots: list[SlotReads], accepted: dict[int, None]) -> None:
        """Remove slots from `accepted` if their host's reads do not match this replica.

        A mismatch means that either this replica or the one that served the read is corrupt (rule
        "checked states").
        """
        self._tables.states.prefetch(
            key for each in slots for key in each.loaded if type(key) is str
        )
        for each in slots:
            for read, seen in each.loaded.items():
                if each.slot in accepted and self._is_misread(each.slot, read, seen):
                    del accepted[each.slot]
                    self._hosts.slots[each.slot].epoch += 1  # forces the host to reload everything
                    self.island.needs_audit = True

    def _is_misread(self, slot: int, read: str | Fields, seen: int) -> bool:
        """Return whether a read differs in a way that no later change explains.

        `SlotReads` lists the kinds of reads.
        """
        match read:
            case str(key):
                return self._states.checksum(key) != seen
            case "message", int(number):
                if (mail := self._tables.mail.get((slot, number))) is None:
                    return number > self._hosts.slots[slot].last_message
                return checksum_of_mail(mail) != seen
            case "signal", int(number):
                mail = self._tables.mail.get((slot, number))
                return mail is None or checksum_of(mail.payload) != seen
            case "mail", int(after), int(last), int(signals):
                waiting = self._tables.mail.items((slot, after + 1), (slot, last + 1))
                are_signals = [each.method == SIGNAL_RUN for _, each in waiting]
                # Only signals are removed without a commit: a retry takes them back.
                return are_signals.count(False) != seen or sum(are_signals) > signals
            case "open run", str(key):
                return checksum_of_id(self._runs.active(key)) != seen
            case "start", str(key), str(id):
                if (run := self._tables.runs.get((key, id))) is not None:
                    return run.state != QUEUED or bool(run.entries) > seen
            case "no start", str(key), str(id):
                if (run := self._tables.runs.get((key, id))) is not None:
                    return run.state == QUEUED
            case "no pin", str(key), str(id):
                if (run := self._runs.get(key, id)) is not None:
                    known = self._runs.versions.if_any(run)
                    # An operator may have pinned the run to the version that the host saw.
                    harmless = seen, self._hosts.slots[slot].version
                    return known.is_pinned and known.version not in harmless
            case "result", str(key):
                if isinstance(found := self.island.stored_result(self.name, key), tuple):
                    digest, _ = found  # a message may have taken the key since, with another digest
                    return checksum_of(digest) == seen
            case "items", str(key), int(collection), str(start), str(end):
                return self._items.checksum((key, collection), start, end) != seen
            case "replies", str(caller), int(after), int(last):
                return self._callers.count(caller, slot, after, last) > seen
            case "entries", str(key), str(id), int(start), int(most):
                if (run := self._runs.get(key, id)) is not None:
                    rows = self._runs.journals.page(run, False, start, LOAD_BYTES).rows[:most]
                    return bool(rows) and checksum_of(b"".join(rows)) != seen
        return False
