"""Finds the calls that a retry from a step will not make again, because they keep their keys."""

from __future__ import annotations

import re
from collections import Counter
from typing import Final

from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.history import History
from paxos_ray.durable.workflows.journal import Entry, name_in
from paxos_ray.durable.workflows.reports import Ask, read_entries
from paxos_ray.durable.workflows.steps import tag_of_step
from paxos_ray.machines.actors.keys import decode_key
from paxos_ray.machines.actors.run_rows import FAILED, RunRecord
from paxos_ray.machines.actors.run_values import REFERENCES_MAP
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.page_limit import PAGE_ENTRIES

_MAX_LISTED: Final = 20
_ACTOR_IN_KEY: Final = re.compile(r"(\d+):(?=[siu])")  # see `ActorMethod._with_key`


async def describe_kept_calls(ask: Ask, key: str, id: str, from_step: str, level: int) -> str:
    """Lists them for a run on an island of this feature `level`; empty if there are none."""
    record = RunRecord._make(await ask("run", key, id, False))
    if record.state != FAILED:
        return ""
    entries: list[Entry] = []
    await read_entries(ask, record, entries.append)
    history = History(map(Entry.pack, [*entries, Entry(journal.RETRY, from_step)]))
    seed = entries[0].name
    version, _ = journal.parse_seed(seed)
    calls: Counter[tuple[str, str]] = Counter()  # by the name of the step, and by recipient
    if version >= 2 and level >= Feature.NEW_KEYS:
        steps = {tag_of_step(seed, step, history.redone[step]): step for step in history.resumed}
        tags = list(steps)
        for start in range(0, len(tags), PAGE_ENTRIES):
            held = await ask("held_keys", key, id, tags[start : start + PAGE_ENTRIES])
            calls.update((name_in(steps[tag]), _recipient(*call)) for tag, *call in held)
    else:  # only the journal knows any keys, and also has those of calls that have failed
        kept = {entry.name: entry.kept_keys for entry in entries if entry.kept_keys}
        for step in history.resumed:
            calls.update((name_in(step), _recipient(*call)) for call in kept.get(step, ()))
    listed = [
        f"{count:,} {'call' if count == 1 else 'calls'} of {recipient} by the step {step}"
        for (step, recipient), count in calls.items()
    ]
    groups = Counter(map(journal.started_group, history.dropped_starts))
    for group, count in groups.items():
        starts = "start of a run" if count == 1 else "starts of runs"
        listed.append(f"{count:,} {starts} of {group!r} by the method")
    if len(listed) > _MAX_LISTED:
        listed[_MAX_LISTED:] = ["and more"]
    return ", ".join(listed)


def _recipient(name: str, idempotency_key: str) -> str:
    """The object of this `name`, or its actor that has the key."""
    if name == REFERENCES_MAP:
        return "a large map"
    if (match := _ACTOR_IN_KEY.match(idempotency_key)) is None:
        return repr(name)
    actor = idempotency_key[match.end() :][: int(match[1])]
    return f"{name}[{decode_key(actor)!r}]"
