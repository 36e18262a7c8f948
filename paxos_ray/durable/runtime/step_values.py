"""Large step arguments and results.

When a Ray task's values are passed by reference, additional Ray tasks read and store them so that
they never pass through the host.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from paxos_ray.client.client import Client
from paxos_ray.client.home import home
from paxos_ray.durable.calling import large_values
from paxos_ray.durable.calling.large_values import RunName
from paxos_ray.durable.code.code_reader import remote_name
from paxos_ray.durable.data.values import MESSAGE_BYTES, plain_pickle
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.states.actor_class import ActorClass, FreshValue
from paxos_ray.durable.workflows.journal import RESULT, Entry
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.durable.workflows.stored import Stored
from paxos_ray.machines.actors.runs.values import key_of_value
from paxos_ray.machines.actors.schema.retention_rows import holder_of_run
from paxos_ray.machines.errors import OperationFailed, TurnCancelled, format_error
from paxos_ray.machines.user_code.by_value import pack
from paxos_ray.machines.user_code.database_rows import is_model
from paxos_ray.machines.user_code.reducer import Reduce
from paxos_ray.machines.user_code.reductions.common import reduce_converted


class StepValues:
    """Reads and stores large values for `runner`'s steps. Use in the attempt's context."""

    def __init__(self, client: Client, runner: Runner) -> None:
        self._client = client
        self._runner = runner

    def call_of(self, attempt: Attempt) -> Callable[[], Any]:
        """Return the attempt's call with `Stored` arguments replaced by their values.

        Blocks unless the step is a Ray task. May raise `ValueLost` or `TurnCancelled`.
        """
        call = attempt.step.call
        if type(call) is not partial:
            return call
        if Stored not in map(type, (*call.args, *call.keywords.values())):
            return call
        replace = partial(self._value_of, attempt, is_for_ray=bool(remote_name(call.func)))
        args = list(map(replace, call.args))
        keywords = {name: replace(value) for name, value in call.keywords.items()}
        if attempt.is_over:
            attempt.has_noticed = True
            raise TurnCancelled(f"the step {attempt.method} was stopped before it began")
        return partial(call.func, *args, **keywords)

    def pack(self, attempt: Attempt, result: Any) -> bytes:
        """Pickle a result of any size. Pickling errors propagate."""
        code = _code_of(attempt)
        if attempt.step.options.by_reference:
            return _pack_with_classes(self._client, result, partial(_reduce_result, code))
        return code.pack_value(result)

    def must_store(self, attempt: Attempt, entry: Entry) -> bool:
        """Return whether the entry holds a result from `pack` that must be passed to `store`."""
        is_large = len(entry.payload) > MESSAGE_BYTES
        return entry.kind == RESULT and (is_large or attempt.step.options.by_reference)

    def store(self, attempt: Attempt, entry: Entry) -> Entry:
        """Store a result and return the entry that refers to it.

        Blocks, and may raise `TooLarge` or `StorageError`.
        """
        keeper = self._keeper(attempt)
        code = _code_of(attempt)
        if attempt.step.options.by_reference:
            return entry._replace(payload=code.pack_value(keeper.keep(entry.payload)))
        content = large_values.keep(self._client, keeper.run, entry.payload, keeper.subject)
        payload = large_values.placeholder(content)
        attempt.result = code.fresh_values[payload] = FreshValue(entry.payload)
        return entry._replace(payload=payload)

    async def store_by_task(self, attempt: Attempt, reference: Any) -> Entry | None:
        """Wait for a Ray task and store its result using a second task.

        Returns None if either task failed, since only `reference` has the first task's original
        error.
        """
        outcome = None
        with suppress(Exception):
            begin = self._client.link.hosts.begin_task
            outcome = await begin(_keep_value, self._keeper(attempt), reference)
        if outcome is None:
            return None
        if isinstance(outcome, Exception):
            raise outcome
        code = _code_of(attempt)
        return Entry(RESULT, attempt.step.key, code.pack_value(outcome), code.generation)

    def _value_of(self, attempt: Attempt, argument: Any, is_for_ray: bool) -> Any:
        if type(argument) is not Stored:
            return argument
        hosts = self._client.link.hosts
        if is_for_ray and (reference := hosts.begin_task(_read_value, argument)) is not None:
            return reference
        (value,), _ = _code_of(attempt).call_arguments(argument._read())  # noqa: SLF001 - internal API
        return value

    def _keeper(self, attempt: Attempt) -> _Keeper:
        run = RunName(self._runner.name, attempt.actor.key, attempt.run_id)
        holder = holder_of_run(self._runner.id, run.key, run.id)
        return _Keeper(self._client, run, holder, f"the result of the step {attempt.method}")


def _code_of(attempt: Attempt) -> ActorClass:
    """Return the code for an attempt's run, which may be pinned to an earlier version."""
    code: ActorClass = attempt.context._group.code  # noqa: SLF001 - internal API
    return code


class _Keeper:
    """Stores a result by reference, in any process."""

    def __init__(self, client: Client, run: RunName, holder: str, subject: str) -> None:
        self.client = client
        self.run = run
        self.subject = subject
        self._holder = holder

    def keep(self, pickled: bytes) -> Stored[Any]:
        content = large_values.keep(self.client, self.run, pickled, self.subject, by_reference=True)
        return Stored(self.client, content.size, key_of_value(self._holder, content.id))


def _reduce_result(code: ActorClass, part: Any) -> tuple[Any, ...] | None:
    if is_model(type(part)):
        code.reducer.warn_of_row(type(part))
    return reduce_converted(part)


def _pack_with_classes(client: Client, value: Any, reduce: Reduce = reduce_converted) -> bytes:
    """Pickle a value like a call argument, including class code that a reader may not have."""
    arguments: Any = (value,), {}
    with home.set(client):
        return plain_pickle(arguments) or pack(arguments, reduce=reduce)


def _keep_value(keeper: _Keeper, value: Any) -> Stored[Any] | Exception:
    """Store a value in a Ray task. Errors are returned to distinguish them from the input's."""
    try:
        pickled = _pack_with_classes(keeper.client, value)
    except Exception as error:  # noqa: BLE001 - pickling can raise anything
        return OperationFailed(f"{keeper.subject} cannot be pickled: {format_error(error)}")
    try:
        return keeper.keep(pickled)
    except Exception as error:  # noqa: BLE001 - passed to the workflow method
        return error


def _read_value(stored: Stored[Any]) -> Any:
    """Read a large value in a Ray task, as input for a step's task."""
    return large_values.with_patience(stored.get)
