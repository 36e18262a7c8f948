"""Describes a run's steps to users, and which arguments keep a replay from recognizing one."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from itertools import islice
from types import BuiltinFunctionType, FunctionType
from typing import Any, Final

from paxos_ray.durable.workflows.journal import Entry, Version
from paxos_ray.durable.workflows.replay.contents import fields_of
from paxos_ray.durable.workflows.replay.step_identity import (
    Seen,
    arguments_of,
    digest_of,
    is_default,
    objects_in,
)
from paxos_ray.durable.workflows.steps import Step
from paxos_ray.handles.sending import Call
from paxos_ray.machines.actors.schema.keys import decode_key
from paxos_ray.machines.user_code.annotations import signature_of
from paxos_ray.system.logs import log

_NAMED_STEPS: Final = 5  # a run can wait for up to 100,000 steps


def warn_if_confusable(earlier: Step, step: Step, version: int) -> None:
    """Warn if two concurrent steps with the same digest have different arguments."""
    if step.options.key:
        return
    with suppress(Exception):  # a user's `__eq__` can raise anything
        pairs = zip(_uncompared(earlier, version), _uncompared(step, version), strict=False)
        for first, second in pairs:
            if first is not second and (first == second) is not True:
                _warn(step.target.name, type(second).__name__)
                return


def _uncompared(step: Step, version: int) -> list[Any]:
    seen = Seen()
    digest_of(step.call, version, seen)
    return list(seen.by_type)


@lru_cache(maxsize=1024)  # warn once per host, not once per run
def _warn(step: str, kind: str) -> None:
    log.warning(
        "concurrent calls to the step %s differ only in objects of type %s, which a replay "
        "cannot compare. If they start in a different order, they get each other's results. Give "
        "each its own key with step.options(key=...)",
        step,
        kind,
    )


def _differing_arguments(step: Step, recorded: bytes) -> list[str]:
    if step.options.key or not isinstance(step.call, partial):
        return []
    call = step.call.func, step.call.args, step.call.keywords
    function, *arguments = arguments_of(call)
    if len(recorded) != len(step.checksums):
        return ["the number of its arguments"]
    if recorded:
        places = range(0, len(recorded), 2)
        differing = [at for at in places if recorded[at : at + 2] != step.checksums[at : at + 2]]
        return [describe_argument(call, at // 2) for at in differing]
    if len(arguments) != 1:
        return [] if arguments else [describe_argument(call, 0)]
    is_plain = isinstance(function, FunctionType | BuiltinFunctionType)
    holds_nothing = is_plain and "<" not in function.__qualname__
    return [describe_argument(call, 1) + ("" if holds_nothing else ", or in its function")]


def describe_argument(call: Call, number: int) -> str:
    """Describe a call's argument, given its index in `arguments_of`."""
    function, args, kwargs = call
    if number == 0:
        return "the variables or constants of its function"
    if number > len(args):
        return f"the argument `{sorted(kwargs)[number - len(args) - 1]}`"
    with suppress(TypeError, ValueError):  # the signature is missing or does not match
        signature = signature_of(function)
        for name, value in signature.bind_partial(*range(1, number + 1)).arguments.items():
            if value == number:
                return f"the argument `{name}`"
    return f"argument {number}"


def hint_for_missing_step(
    key: str, alike: list[Step], entries: Sequence[Entry], version: int
) -> str:
    """Return an error suffix for a journaled step that the code no longer calls.

    `key` identifies the step in `entries`. `alike` lists the steps with the same name that the code
    calls instead.
    """
    if version < Version.NAMED_FIELDS:
        return new_fields_hint(alike)
    if version < Version.CONTENTS:  # the journal has no per-argument checksums
        return ""
    begun = {each for entry in entries for each in entry.began}
    checksums = dict(each for entry in entries for each in entry.checksums)
    new = [step for step in alike if step.key not in begun]
    recorded = checksums.get(key, b"")
    nearest = min((_differing_arguments(step, recorded) for step in new), key=len, default=[])
    return f": it differs in {' and '.join(nearest)}" if nearest else ""


def new_fields_hint(steps: Iterable[Step]) -> str:
    """List possibly new fields in steps that are missing from a version 1 journal."""
    fields = dict.fromkeys(name for step in steps for name in _fields_with_defaults(step))
    if not fields:
        return ""
    return (
        ". This run is from an earlier release, in which a new field changes an argument even if "
        "it has a default. If one of these is new, remove it until the run has ended: "
        f"{', '.join(fields)}"
    )


def _fields_with_defaults(step: Step) -> Iterator[str]:
    for place, value in _arguments(step.call):
        for record in objects_in(value, 1):
            for field in fields_of(record) or ():
                if is_default(field, Seen()):
                    yield f"{type(record).__name__}.{field.name} in {place}"


def _arguments(call: Any) -> Iterator[tuple[str, Any]]:
    """Yield a step's function and arguments, each with a description."""
    if not isinstance(call, partial):
        return
    try:
        named = signature_of(call.func).bind(*call.args, **call.keywords).arguments
    except TypeError, ValueError:  # the signature is missing or does not match
        named = {str(number): value for number, value in enumerate(call.args, 1)} | call.keywords
    yield "the step's function", call.func
    for name, value in named.items():
        yield f"the argument `{name}`", value


def describe_steps(steps: Collection[Step], waiting_undos: Collection[str]) -> str:
    """Describe the steps that a run waits for, as in "the step charge" or "3 steps (a, b)".

    Steps whose keys are in `waiting_undos` are omitted because they cannot start yet.
    """
    count = len(steps) - len(waiting_undos)
    if waiting_undos:
        others = (step for step in steps if step.key not in waiting_undos)
        steps = list(islice(others, _NAMED_STEPS))
    if count != 1:
        names = dict.fromkeys(step.target.name for step in islice(steps, _NAMED_STEPS))
        return f"{count:,} steps ({', '.join(names)})"
    (only,) = steps
    listed = only.target.name
    if only.options.label:
        listed += f" {only.options.label!r}"
    if only.target.actor:
        return f"the step {listed} at the actor {decode_key(only.target.actor)!r}"
    return f"the step {listed}"
