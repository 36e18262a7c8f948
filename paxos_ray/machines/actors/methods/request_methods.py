"""The operations that send a request to a run and read its reply. See `runs.open_requests`."""

from typing import Any, Final

from paxos_ray.machines.actors.methods.base import LARGE_VALUE, StoreBase
from paxos_ray.machines.actors.schema.erasure_rows import ERASED_NOTE, RESULT_ERASED
from paxos_ray.machines.actors.schema.request_rows import NO_REPLY, OpenRequest
from paxos_ray.machines.actors.schema.rows import Plain, parser_of
from paxos_ray.machines.actors.schema.run_rows import (
    CANCELLED,
    COMPLETED,
    ENDED,
    FAILED,
    SIGNAL_RUN,
    RunRecord,
)
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import (
    ActorErased,
    IdempotencyConflict,
    MachineError,
    UnknownRun,
    WrongRunState,
)
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import is_same_call
from paxos_ray.machines.standard.method_spec import change, query, since
from paxos_ray.machines.values.argument_kinds import (
    BYTES,
    TEXT,
    ArgumentKind,
    maybe,
    rows_of,
)
from paxos_ray.machines.values.reprs import last_exception

_REQUESTS: Final = rows_of(OpenRequest)
_REQUEST: Final = ArgumentKind("a request", lambda value: _REQUESTS.fits([value]))


class RequestMethods(StoreBase):
    """`ActorStore` mixin for requests. An encoded actor `key` and `id` identify a run."""

    __slots__ = ()

    @since(Feature.REPLIES)
    @change(key=TEXT, id=TEXT, request=_REQUEST, payload=BYTES, large_value=maybe(LARGE_VALUE))
    def ask_run(
        self,
        context: Context,
        key: str,
        id: str,
        request: Plain[OpenRequest],
        payload: bytes,
        large_value: tuple[str, Any] | None,
    ) -> bytes:
        """Send the signal in `payload` for a plain `OpenRequest`.

        `large_value` is a digest and a reference, as in `keep_value`.

        Returns `NO_REPLY`. Callers attach the request's idempotency key to this operation, so a
        repeated call returns the reply once there is one.
        """
        new = parser_of(OpenRequest)(request)
        run = self._known(key, id)
        requests = self._runs.open_requests(run)
        if (earlier := requests.find(new.idempotency_key)) is not None:  # it outlasted its key
            if not is_same_call(earlier.digest, new.digest):
                raise IdempotencyConflict(
                    "the request was not sent: its idempotency key was used with another name or "
                    "value. Give each request its own key"
                )
            return NO_REPLY
        if run.state in ENDED:
            raise WrongRunState(f"the request was not sent: the run {id!r} has ended ({run.state})")
        requests.check_capacity()
        self._notify_run(context, key, id, SIGNAL_RUN, payload, is_committed=False)
        requests.add(new)
        if large_value is not None:
            self._keep_value(context, (key, id), *large_value)
        return NO_REPLY

    @since(Feature.REPLIES)
    @query(key=TEXT, id=TEXT, idempotency_key=TEXT)
    def request_reply(self, key: str, id: str, idempotency_key: str) -> bytes | Plain[RunRecord]:
        """Return a request's encoded reply, or the plain `RunRecord` while it is pending.

        Raises `WrongRunState`, `UnknownRun` or `ActorErased` if the run will not reply.
        """
        stored = self.island.stored_result(self.name, idempotency_key)
        if isinstance(stored, tuple):
            digest, reply = stored
            if digest == RESULT_ERASED:
                raise _erased(id)
            if reply != NO_REPLY:
                return bytes(reply)
        run = self._runs.get(key, id)
        if run is None or self._runs.open_requests(run).find(idempotency_key) is None:
            raise _unanswered(id, run, has_key=isinstance(stored, tuple))
        if run.state == FAILED:
            cause, _, _ = last_exception(run.note).partition("\n")
            raise WrongRunState(
                f"the run {id!r} failed before it replied ({cause}). If the run is retried, it "
                "can still handle the request"
            )
        return self._for_programs(run, b"")


def _erased(id: str) -> ActorErased:
    return ActorErased(f"the request has no reply: the actor of run {id!r} was erased")


def _unanswered(id: str, run: RunRecord | None, has_key: bool) -> MachineError:
    """Return the error for a request that is not open and has no stored reply."""
    # Without the key, nothing records whether there was a reply.
    doubt = "" if has_key else ", or the reply expired"
    if run is not None and run.state == COMPLETED:
        return WrongRunState(f"the run {id!r} completed before it replied{doubt}")
    if run is not None and run.state == CANCELLED:
        if run.note == ERASED_NOTE:
            return _erased(id)
        return WrongRunState(f"the run {id!r} was cancelled before it replied{doubt}")
    return UnknownRun(f"the run {id!r} was deleted, expired or was erased before it replied{doubt}")
