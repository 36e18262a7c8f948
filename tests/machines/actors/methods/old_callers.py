"""Converts operations to the forms that callers sent below `Feature.NAMED_FIELDS`.

Stored logs contain these forms, so the store must keep applying them. See `old_forms`.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

from paxos_ray.machines.actors.schema.rows import SentRow
from paxos_ray.machines.actors.schema.run_rows import NO_OPTIONS
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import KEYED, Operation, split_fields, with_key, without_key
from paxos_ray.machines.values.paged_snapshot import Fields

_FOR_PARENT: Final = "actors.for_parent"
_IN_PARENTS_PLACE: Final = "actors.in_parents_place"
_WITH_ATTRIBUTES: Final = "actors.with_attributes"

_Call = tuple[str, Fields]
"""The method of an operation, and its arguments."""


def for_level(operation: Operation, level: int) -> Operation:
    """Convert any object's operation to a form accepted at `level` and above.

    A change with a field that no old form supports is left as is, so that an older island rejects
    it instead of ignoring the field.
    """
    if level >= Feature.NAMED_FIELDS:
        return operation
    name, method, arguments = without_key(operation)
    translated = name, *_call_for((method, arguments), level)
    _, outer_method, outer_arguments = operation
    if outer_method == KEYED and method != KEYED:
        key, ttl_ms, digest, *_ = outer_arguments
        return with_key(translated, key, ttl_ms, digest)
    return translated


def _call_for(call: _Call, level: int) -> _Call:
    method, arguments = call
    if method == "actors.change_listed":
        return _to_old_listed(arguments, level)
    translate = _TRANSLATIONS.get(method)
    if translate is None:
        return call
    positional, fields = split_fields(arguments)
    fields_with_old_forms = translate.__kwdefaults__ or {}
    if not fields.keys() <= fields_with_old_forms.keys():
        return call
    if "messages" in fields:  # the store applies a commit's messages as separate operations
        fields = {**fields, "messages": [_sent_for(row, level) for row in fields["messages"]]}
    return translate((method, positional), **fields)


def _to_old_listed(arguments: Fields, level: int) -> _Call:
    """Convert `change_listed` to the form for a feature level.

    Below `Feature.DEPENDENT_RUNS` there are no obstacles, so `if_unchanged` is equivalent. If the
    island reaches that level before the change arrives, it reports an obstacle as an error.
    """
    *guard, method, enclosed = arguments
    name = "actors.change_listed" if level >= Feature.DEPENDENT_RUNS else "actors.if_unchanged"
    return name, (*guard, *_call_for((method, enclosed), level))


def _sent_for(row: Fields, level: int) -> Fields:
    """Convert the message in a plain `SentRow` to the form for a feature level."""
    sent = SentRow._make(row)
    _, method, arguments = for_level(sent.operation, level)
    return tuple(sent._replace(method=method, arguments=arguments))


def _to_old_start(
    call: _Call,
    *,
    holder: str = "",
    parent: Fields | None = None,
    in_parents_place: bool = False,
    attributes: Fields | None = None,
    large_value: tuple[str, Any] | None = None,
) -> _Call:
    """Wrap a start in envelopes, in a fixed order: each can enclose only earlier ones."""
    _, arguments = call
    run = arguments[:2]
    if holder:
        call = "actors.start_child", (*arguments, holder)
    if parent is not None:
        call = _IN_PARENTS_PLACE if in_parents_place else _FOR_PARENT, (parent, *call)
    if attributes is not None:
        call = _WITH_ATTRIBUTES, (attributes, *run, *call)
    if large_value is not None:
        call = "actors.keep_value", (*run, *large_value, *call)
    return call


def _to_old_message(call: _Call, *, parent: Fields | None = None) -> _Call:
    return call if parent is None else (_FOR_PARENT, (parent, *call))


def _to_old_commit(
    call: _Call,
    *,
    reads: Sequence[Fields] = (),
    states: Sequence[Fields] = (),
    replies: Sequence[Fields] = (),
    handled: Sequence[Fields] = (),
    timers: Sequence[Fields] = (),
    messages: Sequence[Fields] = (),
    starts: Sequence[Fields] = (),
    results: Sequence[Fields] = (),
    items: Sequence[Fields] = (),
    runs: Sequence[Fields] = (),
    permits: Sequence[Fields] = (),
    begun: Sequence[str] = (),
    ended: Sequence[str] = (),
) -> _Call:
    _, (host, slots) = call
    if reads:
        loaded: dict[int, dict[str | Fields, int]] = dict(reads)
        slots = [(slot, epoch, number, loaded.get(slot, {})) for slot, epoch, number in slots]
    commit = host, slots, *map(list, (states, replies, handled, timers, messages, starts, results))
    if permits or begun or ended:
        return "actors.commit_with_permits", (
            commit,
            *map(list, (items, runs, permits, begun, ended)),
        )
    if items or runs:
        return "actors.commit_with_items", (commit, list(items), list(runs))
    return "actors.commit", commit


def _to_old_claim(call: _Call, *, keep_ms: int = 0) -> _Call:
    _, arguments = call
    return "actors.claim_and_watch", (*arguments, keep_ms)


def _to_old_retry(
    call: _Call,
    *,
    options: bytes | None = None,
    keeps_version: bool = False,
    asking: Fields | None = None,
    is_committed: bool = False,
) -> _Call:
    _, run = call
    if is_committed:
        assert keeps_version, "the old form of a handler's retry always keeps the version"
        return "actors.retry_if_failed", (*run, options or NO_OPTIONS)
    if keeps_version or asking is not None:
        return "actors.retry_for", (*run, options, not keeps_version, asking)
    return call if options is None else ("actors.retry_run_with", (*run, options))


def _to_old_deletion(
    call: _Call, *, force: bool = False, asking: Fields | None = None, is_committed: bool = False
) -> _Call:
    _, run = call
    if is_committed:
        return "actors.delete_if_ended", run
    return ("actors.delete_for", (*run, force, asking)) if force or asking is not None else call


_TRANSLATIONS: Final[dict[str, Callable[..., _Call]]] = {
    "actors.start_run": _to_old_start,
    "actors.post": _to_old_message,
    "actors.deliver": _to_old_message,
    "actors.commit_turns": _to_old_commit,
    "actors.claim_slots": _to_old_claim,
    "actors.retry_run": _to_old_retry,
    "actors.delete_run": _to_old_deletion,
}
"""The keyword-only parameters of each function are the fields that have an old form."""
