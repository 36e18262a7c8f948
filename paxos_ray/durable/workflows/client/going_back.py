"""Plans the retry of a failed run from one of its earlier steps.

This kind of retry reruns that step and all later ones. Their calls keep their idempotency keys, so
the island returns the original responses unless the user asks for new keys. If the method has since
undone those calls, the run would continue without their effects. Only the user knows that, so a
retry that would keep such work is rejected until the user chooses.
"""

import pickle
import re
from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Final, NamedTuple

from paxos_ray.durable.calling.large_values import RunName
from paxos_ray.durable.calling.waiters import Waiter
from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.client.relatives import read_family
from paxos_ray.durable.workflows.journal import Entry, Version, name_in
from paxos_ray.durable.workflows.replay.history import History
from paxos_ray.durable.workflows.reports import RunHistory, read_entries, read_record
from paxos_ray.durable.workflows.steps import tag_of_step
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.actors.runs.values import REFERENCES_MAP
from paxos_ray.machines.actors.schema.keys import decode_key, encode_key
from paxos_ray.machines.actors.schema.retention_rows import tag_of
from paxos_ray.machines.actors.schema.run_rows import FAILED
from paxos_ray.machines.errors import WrongRunState
from paxos_ray.machines.standard.base import PAGE_ENTRIES
from paxos_ray.machines.values.reprs import escaped
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import (
    InvalidArgument,
)

_CHILD_ADVICE: Final = (
    "Retry each such child before the parent, with from_step and new_keys=True if its work was "
    "undone. Forcibly delete any child that the parent will not wait for again"
)

_MAX_LISTED: Final = 20
_ACTOR_IN_KEY: Final = re.compile(r"(\d+):(?=[siu])")  # see `ActorMethod._with_key`


class _FailedRun(NamedTuple):
    waiter: Waiter
    name: RunName
    entries: list[Entry]

    @property
    def version(self) -> int:
        return journal.parse_seed(self.entries[0].name)[0]

    def retried(self, from_step: str, has_new_keys: bool = False) -> History:
        retry = Entry(journal.RETRY, from_step, is_restart=has_new_keys)
        return History(map(Entry.pack, [*self.entries, retry]))

    async def retained_keys(self, steps: Iterable[tuple[str, int]]) -> list[tuple[str, str, str]]:
        """Return `(step, object, key)` for each call by the given `(step, redone)` pairs."""
        group, actor, id = self.name
        seed = self.entries[0].name
        by_tag = {tag_of_step(seed, step, redone): step for step, redone in steps}
        tags = list(by_tag)
        retained = []
        for start in range(0, len(tags), PAGE_ENTRIES):
            page = tags[start : start + PAGE_ENTRIES]
            retained += await self.waiter.ask(query_of(group, Store.held_keys, actor, id, page))
        return [(by_tag[tag], name, key) for tag, name, key in retained]


async def _read_failed(waiter: Waiter, name: RunName) -> _FailedRun | None:
    ask = waiter.reader(name.group)
    record = await read_record(ask, name.key, name.id)
    entries: list[Entry] = []
    if record.state == FAILED:
        await read_entries(ask, record, entries.append)
    return _FailedRun(waiter, name, entries) if entries else None


async def _calls(run: _FailedRun, history: History, steps: Iterable[str]) -> list[str]:
    """Describe the calls that keep their keys when the given steps run again."""
    if run.version >= Version.HOLDERS:
        retained = await run.retained_keys((step, history.redone[step]) for step in steps)
    else:  # only the journal records keys, including the keys of failed calls
        kept = {entry.name: entry.kept_keys for entry in run.entries if entry.kept_keys}
        retained = [(step, *call) for step in steps for call in kept.get(step, ())]
    calls = Counter(
        (name_in(step), _recipient(name, key))
        for step, name, key in retained
        if tag_of(key) not in history.refusals.get(step, ())
    )
    return [
        f"{count:,} {'call' if count == 1 else 'calls'} of {recipient} by the step {step}"
        for (step, recipient), count in calls.items()
    ]


async def _work_of_children(run: _FailedRun, from_step: str) -> list[str]:
    """Describe the work of failed children that new keys do not or did not replace."""
    family = await read_family(run.waiter.reader(run.name.group), run.name.key, run.name.id)
    failed = [child for child in family.children if child.status.state == FAILED]
    if not failed:
        return []
    history = run.retried(from_step, has_new_keys=True)
    replaced = {id for entry in run.entries for id in entry.started}
    replaced -= {id for entry in history.entries for id in entry.started}
    former = ((step, n) for step, count in history.redone.items() for n in range(count))
    replaced_keys = {key for _, _, key in await run.retained_keys(former)}
    listed: list[str] = []
    for group, status in failed:
        actor = encode_key(status.key)
        is_replaced = status.id in replaced or f"{len(actor)}:{actor}{status.id}" in replaced_keys
        if is_replaced or len(listed) > _MAX_LISTED:
            continue
        holds = run.version >= Version.HOLDERS
        if holds and not await run.waiter.ask(
            query_of(group, Store.is_held_by_run, actor, status.id)
        ):
            continue  # the child belongs to a call or message, and thus to that call's key
        if child := await _read_failed(run.waiter, RunName(group, actor, status.id)):
            whose = f"of the child {status.id!r} of {group}[{status.key!r}]"
            listed += (f"{each} {whose}" for each in await _work_of(child))
    return listed


async def _work_of(run: _FailedRun) -> list[str]:
    """Describe the work that a plain retry does not repeat."""
    history = run.retried("")
    completed = _completed(history)
    others = (step for step in history.attempts if step not in completed)
    return _steps(completed) + await _calls(run, history, others) + _starts(history.sent)


def _completed(history: History) -> dict[str, None]:
    results = (entry.name for entry in history.entries if entry.kind == journal.RESULT)
    return dict.fromkeys(chain(results, history.late))


def _steps(keys: Iterable[str]) -> list[str]:
    return [f"the step {name_in(key)}" for key in keys]


def _starts(sent: Iterable[str]) -> list[str]:
    groups = Counter(filter(None, map(journal.started_group, sent)))
    return [
        f"{count:,} {'start of a run' if count == 1 else 'starts of runs'} of {group!r} "
        "by the method"
        for group, count in groups.items()
    ]


def _join(texts: Sequence[str]) -> str:
    listed = list(dict.fromkeys(texts))
    if len(listed) > _MAX_LISTED:
        listed[_MAX_LISTED:] = ["and more"]
    return escaped(", ".join(listed))


def _recipient(name: str, idempotency_key: str) -> str:
    """Describe the named object, or the actor within it that the key belongs to."""
    if name == REFERENCES_MAP:
        return "a large map"
    if (match := _ACTOR_IN_KEY.match(idempotency_key)) is None:
        return repr(name)
    actor = idempotency_key[match.end() :][: int(match[1])]
    return f"{name}[{decode_key(actor)!r}]"


class RewindPlan(NamedTuple):
    """A plan to retry a run from an earlier step.

    Attributes:
        handle: The run's handle.
        step: The ID of the step to retry from.
        new_keys: Whether to use new idempotency keys, or None if the user did not choose.
        calls: The calls that are repeated only with new keys.
        children: The work of failed children, which is not repeated even with new keys.
        undos: The undo steps that the retry rewinds past.
        before_undos: The work before those undo steps, which the retry keeps.

    The last four are comma-separated lists, and may be empty.
    """

    handle: object
    step: str
    new_keys: bool | None
    calls: str = ""
    children: str = ""
    undos: str = ""
    before_undos: str = ""

    @property
    def options(self) -> bytes:
        """The retry options, which the store forwards to the run's host."""
        option = "new_keys_from" if self.new_keys else "from_step"
        return pickle.dumps(((), {option: self.step}), 5)

    @property
    def open_choice(self) -> str:
        """A description of the work that the user has yet to keep or repeat, or "" if none."""
        texts = []
        if self.new_keys is None and self.calls:
            texts.append(
                "these calls were already made and will not be made again with the same keys: "
                f"{self.calls}. If the method undid them, pass new_keys=True (--new-keys) "
                "to repeat them"
            )
        if self.new_keys is None and self.children:
            texts.append(
                f"the work of its failed children counts as done: {self.children}. {_CHILD_ADVICE}"
            )
        advice = ". If that work still stands, pass new_keys=False (--same-keys)"
        return ". Also, ".join(texts) + advice if texts else ""

    def warn(self) -> None:
        """Log the work that counts as done, once the store has accepted the retry."""
        if self.open_choice:  # an earlier release started the run
            log.warning("%r is being retried, but %s", self.handle, self.open_choice)
        if self.undos and self.before_undos:
            log.warning(
                "%r goes back past the undo %s, but keeps %s. If any of that work was undone, "
                "the run continues without it. To redo the work, go back to a point before it",
                self.handle,
                self.undos,
                self.before_undos,
            )


async def plan_rewind(
    waiter: Waiter,
    run: RunName,
    handle: object,
    history: RunHistory,
    name: str,
    new_keys: bool | None,
) -> RewindPlan:
    """Plan a retry from the step with the given name or ID, and find the work that it keeps.

    Raises:
        InvalidArgument: The run does not have exactly one such step, or `new_keys` is needed.
        WrongRunState: New keys would not repeat all of the work.
    """
    ids = [step.id for step in history.steps if name in (step.name, step.id)]
    if len(ids) != 1:
        raise InvalidArgument(
            f"{handle!r} has {len(ids):,} steps named {name!r}, so it was not retried. "
            "Pass the id of one, from run.steps() or `paxos-ray runs show --json`"
        )
    (step,) = ids
    if (failed := await _read_failed(waiter, run)) is None:
        return RewindPlan(handle, step, new_keys)
    retried = failed.retried(step)
    calls = await _calls(failed, retried, retried.resumed) + _starts(retried.dropped_starts)
    children = await _work_of_children(failed, step)
    all_undos = {key: None for entry in failed.entries for key in entry.undos}
    kept = _completed(retried)
    passed = _completed(failed.retried("")).keys() - kept.keys() - {step}
    undos = [name_in(key) for key in all_undos if key in passed]
    before = _steps(key for key in reversed(kept) if key not in all_undos) + _starts(retried.sent)
    plan = RewindPlan(handle, step, new_keys, *map(_join, (calls, children, undos, before)))
    if new_keys and plan.children:
        raise WrongRunState(
            f"{handle!r} was not retried, because new keys would not repeat the work of "
            f"its failed children: {plan.children}. {_CHILD_ADVICE}"
        )
    if plan.open_choice and failed.version >= Version.CHOSEN_KEYS:
        raise InvalidArgument(f"{handle!r} was not retried, because {plan.open_choice}")
    return plan
