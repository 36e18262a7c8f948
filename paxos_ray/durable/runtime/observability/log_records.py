"""Tags each `logging` record with the actor, run and step that it came from.

The context is read only when a record is created, so calls that do not log have no overhead.
"""

import logging
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache, wraps
from threading import get_ident
from typing import Any, NamedTuple

from paxos_ray.durable.context import ActorContext
from paxos_ray.durable.workflows.diagnostics.log_sources import REPLAY_SUFFIX, mark_of
from paxos_ray.durable.workflows.diagnostics.marked_lines import with_mark
from paxos_ray.machines.context import current_context
from paxos_ray.machines.values.reprs import escaped, escaped_lines
from paxos_ray.system.process_changes import replace

# ruff: noqa: SLF001 - reads internal attributes of contexts

# Not a context variable, which callbacks that a replay schedules in other threads would inherit.
_muted_threads: set[int] = set()


class _Attributes(NamedTuple):
    """The attributes added to log records.

    Every record has all of them so that format strings can use them. Each has a single type, as log
    stores require. The mark comes last because `LogFiles` treats it as the end of a record in Ray's
    text format.
    """

    paxos_group: str = ""
    paxos_key: str = ""
    paxos_run: str = ""
    paxos_tenant: str = ""
    paxos_step: str = ""
    paxos_attempt: int = 0
    paxos_mark: str = ""


def current_mark() -> str:
    """Return the current run's mark, or an empty string outside a workflow or step."""
    return _attributes().paxos_mark


def _attributes() -> _Attributes:
    """Return the log record attributes for the current context.

    Values are escaped because Ray's text format would print control characters.
    """
    context = current_context.get()
    if not isinstance(context, ActorContext):
        return _Attributes()
    group = escaped(context._group.name)
    key = escaped(str(context.key))
    if type(context) is ActorContext:
        return _Attributes(group, key)
    from paxos_ray.durable.workflow_contexts.run import RunContext

    if isinstance(context, RunContext):
        tenant = escaped(context._execution.tenant)
        mark = mark_of(context._execution.seed) + (REPLAY_SUFFIX if context.is_replaying else "")
        return _Attributes(group, key, escaped(context.run_id), tenant, paxos_mark=mark)
    from paxos_ray.durable.workflow_contexts.step import StepContext

    if isinstance(context, StepContext):
        step = context._attempt.step
        run_id = escaped(context.run_id)
        tenant = escaped(step.tenant)
        mark = mark_of(step.seed)
        return _Attributes(group, key, run_id, tenant, escaped(step.key), context.attempt, mark)
    return _Attributes(group, key)


def attributes_for(
    group: str, key: object, run_id: str, tenant: str, mark: str
) -> dict[str, object]:
    """Return `extra` for a record about an actor or run that is logged outside its context."""
    texts = map(escaped, (group, str(key), run_id, tenant))
    return _Attributes._make((*texts, "", 0, mark))._asdict()


def add_attributes() -> None:
    """Add `_Attributes` to all future log records in this process.

    A record factory would not work: users replace it, and `logging` raises `KeyError` if `extra`
    contains a name that the factory set. A filter sees only one logger's or handler's records.
    """
    replace(logging.Logger, "makeRecord", _adding_attributes)


def _adding_attributes(make_record: Callable[..., logging.LogRecord]) -> object:
    @wraps(make_record)
    def with_attributes(*args: Any, **kwargs: Any) -> logging.LogRecord:
        record = make_record(*args, **kwargs)
        for name, value in _attributes()._asdict().items():
            record.__dict__.setdefault(name, value)
        return record

    return with_attributes


@contextmanager
def muted() -> Iterator[None]:
    """Drop the current thread's `logging` records inside the `with` block.

    A host that marks its output also drops the thread's output.
    """
    replace(logging.Logger, "handle", _unless_muted)
    _muted_threads.add(get_ident())
    try:
        yield
    finally:
        _muted_threads.discard(get_ident())


def is_muted() -> bool:
    """Return whether the current thread's log records and output are dropped. See `muted`."""
    return get_ident() in _muted_threads


def _unless_muted(handle: Callable[[logging.Logger, logging.LogRecord], None]) -> object:
    @wraps(handle)
    def handle_unless_muted(logger: logging.Logger, record: logging.LogRecord) -> None:
        if not is_muted():
            handle(logger, record)

    return handle_unless_muted


class _Formatter(logging.Formatter):
    """A formatter that indents continuation lines, to show where each record ends."""

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802
        origin = _Attributes._make(getattr(record, name, "") for name in _Attributes._fields)
        words = [f"{self.formatTime(record)} {record.levelname} {record.name}"]
        words.append(f"{origin.paxos_group}[{_shown_key(origin.paxos_key)}]")
        if origin.paxos_run:
            words.append(f"run={origin.paxos_run!r}")
        if origin.paxos_tenant:
            words.append(f"tenant={origin.paxos_tenant!r}")
        if origin.paxos_step:
            words.append(f"step={origin.paxos_step} attempt={origin.paxos_attempt}")
        if origin.paxos_mark:
            words.append(f"mark={origin.paxos_mark}")
        return f"{' '.join(words)} -- {record.message}"

    def format(self, record: logging.LogRecord) -> str:
        return escaped_lines(super().format(record))


def _shown_key(key: str) -> str:
    """Format an actor key. Integers are unquoted because 7 and "7" are different actors."""
    context = current_context.get()
    is_integer = isinstance(context, ActorContext) and isinstance(context.key, int)
    return key if is_integer else repr(key)


@cache
def show_attributes() -> None:
    """Show the attributes of actors' log records on stdout and stderr from now on.

    Applies when there is no handler, or a handler with the default `basicConfig` format. Such a
    handler can appear at any time: even `logging.warning` adds one. Use only in processes that the
    island owns.
    """
    format_record = logging.StreamHandler.format
    formatter = _Formatter()

    @wraps(format_record)
    def format_or_show(handler: logging.StreamHandler[Any], record: logging.LogRecord) -> str:
        own = handler.formatter
        is_basic = type(own) is logging.Formatter and own._fmt == logging.BASIC_FORMAT
        write = getattr(getattr(handler, "stream", None), "write", None)
        is_standard = write in (sys.stdout.write, sys.stderr.write)  # see `mark_output`
        is_last_resort = own is None and handler is logging.lastResort
        if (is_last_resort or is_basic) and is_standard and record.__dict__.get("paxos_group"):
            return formatter.format(record)
        text = format_record(handler, record)
        mark = str(record.__dict__.get("paxos_mark", ""))
        if is_standard and mark not in text and not current_mark():  # as in a `QueueListener`
            return with_mark(text.encode(errors="backslashreplace"), mark).decode(errors="replace")
        return text

    logging.StreamHandler.format = format_or_show  # type: ignore[assignment, method-assign]
