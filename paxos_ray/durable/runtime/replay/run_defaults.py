"""Records a workflow's `FieldDefaults` in the first entry of its journal.

A factory such as `uuid4` returns a different value each time, so replays use the recorded values. A
run without a record may have received the `Field` objects themselves, and must replay that way.
"""

import pickle
from collections.abc import Callable, Sequence
from typing import Any, Final

from paxos_ray.durable.runtime.interfaces import WorkflowClass
from paxos_ray.durable.workflows.journal import Entry

_NOT_RECORDED: Final = (
    "gets the Field itself for `{}`, because it started before that default could be recorded. To "
    "give such runs the default, write the parameter as in `high: Annotated[int, Field(le=10)] = 5`"
)


def record_defaults(code: WorkflowClass, method: str, start: Entry) -> Entry:
    """Add omitted arguments' defaults to the `start` entry of a method with `FieldDefaults`."""
    try:
        defaults = code.field_defaults[method].for_call(*code.arguments(start.payload))
        packed = code.pack_value(defaults)
    except Exception:  # noqa: BLE001 - the run tries again, and pauses with a factory's error
        packed = pickle.dumps({}, 5)
    return start._replace(defaults=packed, version=code.generation)


def with_defaults(
    code: WorkflowClass,
    method: str,
    start: Entry,
    args: Sequence[Any],
    kwargs: dict[str, Any],
    warn: Callable[..., None],
) -> dict[str, Any]:
    """Return a run's keyword arguments, including defaults. Factory errors propagate."""
    fields = code.field_defaults[method]
    omitted = fields.omitted(args, kwargs)
    if not start.defaults:
        if omitted:
            warn(_NOT_RECORDED, "`, `".join(omitted))
        return kwargs
    recorded = code.load_value(start.defaults, start.version)
    kwargs = kwargs | {name: recorded[name] for name in omitted if name in recorded}
    return kwargs | fields.for_call(args, kwargs)  # new code may have more parameters
