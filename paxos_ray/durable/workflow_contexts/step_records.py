"""Reads and writes what the island knows about a step's attempts, apart from the journal.

The island lists the idempotency keys that a step holds. An attempt can add *notes* to that list,
which are released along with the keys. Unlike a journal entry, a note does not depend on how the
attempt ends, and it reaches the log before the call that it describes.
"""

import json
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from paxos_ray.client.client import Client
from paxos_ray.client.response import Response
from paxos_ray.durable.calling.port import call_store
from paxos_ray.machines.actors.calls import Store, change_of, query_of
from paxos_ray.machines.actors.schema.retention_rows import NOTES


class StepRecords(NamedTuple):
    """The keys and notes of the step `tag`, in the run `run_id` on the group's `actor`."""

    client: Client
    group: str
    actor: str
    run_id: str
    tag: str

    def keys_on(self, name: str) -> Iterator[str]:
        """Yield the step's keys for an object or group on its own island. Blocks."""
        after = ""
        while True:
            step = self.actor, self.run_id, self.tag
            query = query_of(self.group, Store.held_keys_on, *step, name, after)
            keys, has_more = call_store(self.client, query, None)
            yield from keys
            if not has_more:
                return
            after = keys[-1]

    def notes(self, kind: str) -> list[list[Any]]:
        """Return the fields of the notes of one kind. Blocks."""
        notes = map(json.loads, self.keys_on(NOTES))
        return [fields for own_kind, *fields in notes if own_kind == kind]

    def change_notes(self, added: Iterable[str], removed: Iterable[str] = ()) -> Response[None]:
        """Add and remove notes from `note_of`, before any later write from this process."""
        step = self.actor, self.run_id, self.tag
        change = change_of(self.group, Store.note_step, *step, sorted(added), sorted(removed))
        return self.client.write(change)


def note_of(kind: str, fields: Iterable[object]) -> str:
    """Return the stored form of a note."""
    return json.dumps([kind, *fields])
