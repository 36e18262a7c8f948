"""The caller's side of `Run.ask`: one write sends the request, and an event announces the reply.

`machines.actors.runs.open_requests` describes the store's side. The wait is not reported to the
hosts as a call, because it proves no deadlock: a parent that waits for its child can answer that
child from another task. The timeout resolves the cycles that are real.
"""

import pickle
import secrets
from collections.abc import Collection
from concurrent.futures import Future
from functools import partial
from typing import Any, Final, NamedTuple, cast

from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.home import home
from paxos_ray.client.live_iterator import ANSWER_S, limit_of
from paxos_ray.client.outages import timed_out
from paxos_ray.client.program_end import result_of
from paxos_ray.client.response import Response
from paxos_ray.client.steps import warn_of_repeat
from paxos_ray.durable.calling.context_base import CallingStep, calling_step
from paxos_ray.durable.calling.dependency import Dependency
from paxos_ray.durable.calling.port import lazy_hosts, note_use
from paxos_ray.durable.calling.run_waiting import describe_wait, reply_to_request, taken_reply
from paxos_ray.durable.calling.waiters import reporting_to
from paxos_ray.durable.data.protocol import decode_reply
from paxos_ray.durable.workflows.client.request_names import (
    describe_signal,
    queue_name,
    request_key,
    signal_name,
)
from paxos_ray.durable.workflows.client.run_requests import RunRequests
from paxos_ray.durable.workflows.client.run_waits import submit_wait
from paxos_ray.handles.idempotency import DEFAULT_TTL_MS, IdempotencyKey, digest_level
from paxos_ray.handles.sending import Call
from paxos_ray.machines.actors.calls import Change, Query, Store, change_of, query_of, wire_name
from paxos_ray.machines.actors.schema.request_rows import (
    MIN_REPLY_TTL_MS,
    NO_REPLY,
    OpenRequest,
    reply_topic,
    request_id_for,
)
from paxos_ray.machines.actors.schema.rows import Plain, parser_of, plain_row
from paxos_ray.machines.actors.schema.run_rows import WAITING, RunRecord
from paxos_ray.machines.actors.schema.step_rows import Callee
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.classes.running_method import refuse_nested_call
from paxos_ray.machines.operations import with_key
from paxos_ray.machines.replies import RAISED
from paxos_ray.machines.values.checks import Duration, text
from paxos_ray.machines.values.limits import within_name_limit
from paxos_ray.system import real_time
from paxos_ray.wire.errors import Overloaded, TimedOut
from paxos_ray.wire.large_values import Content

_EARLY_FREE_BYTES: Final = 1 << 10
"""A larger reply is worth an extra write to free it early, if no one can request it again.

The same is true of a reply that would outlast `MIN_REPLY_TTL_MS`, because all of an island's
idempotency keys share one capacity limit.
"""


class StepWait(NamedTuple):
    """A step's wait for a reply, which `query` reads and `topic` announces."""

    step: CallingStep
    query: Query[bytes | Plain[RunRecord]]
    topic: str


step_waits: dict[Future[bytes], StepWait] = {}
"""The steps in this process that await replies. A test island lets time pass as they wait."""


class Asking:
    """One named request to a run."""

    __slots__ = "_began", "_client", "_dependency", "_has_step_key", "_limit_s", "_name", "_run"

    def __init__(self, run: RunRequests, name: str, timeout_s: Duration | None) -> None:
        refuse_nested_call(run.client.island)
        self._run = run
        self._client = run.client
        self._name = within_name_limit("a request's name", text("a request's name", name))
        self._limit_s = limit_of(timeout_s)
        self._began = real_time.monotonic()
        self._dependency: Dependency | None = None
        self._has_step_key = False

    def load(self, encoded: bytes) -> Any:
        """Return the value in an encoded reply, or raise its error."""
        reply = decode_reply(encoded)
        try:
            with home.set(self._client):
                return value_of(reply)
        except Exception as error:
            is_refusal = reply.status is RAISED
            if is_refusal and self._has_step_key and self._dependency is not None:
                self._dependency.note_refusal(error)
            raise

    async def encoded_reply(
        self, value: Any, key: IdempotencyKey | None, compare_by: str | None = None
    ) -> bytes:
        """Send the request and wait for its reply."""
        compared = value if compare_by is None else text("compare_by", compare_by)
        packed = await self._run.pack("ask", value, self._send_limit_s())
        refusals: Collection[str] = ()
        if key is None and (step := calling_step()) is not None:
            call: Call = self._run.handle, ("ask", self._name, value), {}
            key = step._key_for_call(self._client.island_id, call)
            self._has_step_key = key is not None
            refusals = step._refusals()
        elif key is None:
            warn_of_repeat(self._client, "ask")
        if key is None:
            generated = request_key(self._run.name, self._generated_key())
            request = self._request(generated, compared=None)
        else:
            request = self._request(request_key(self._run.name, key, refusals), compared)
        reply = await self._reply_to(request, packed, key)
        if key is None and (len(reply) > _EARLY_FREE_BYTES or request.ttl_ms > MIN_REPLY_TTL_MS):
            self._free(request.idempotency_key)
        return reply

    async def _reply_to(
        self, request: OpenRequest, packed: bytes, key: IdempotencyKey | None
    ) -> bytes:
        async def send_and_wait() -> bytes:
            with reporting_to(key):
                if lazy_hosts:  # an embedded island starts a group's hosts on first use
                    note_use(self._client, self._run.name.group)
                reply = await self._run.send_value("ask", packed, partial(self._write, request))
            return await self._wait(request.idempotency_key) if reply == NO_REPLY else reply

        callee = Callee(*self._run.name).with_request(request.idempotency_key)
        dependency = Dependency.of_caller(self._client.island_id, callee, self._run.owner)
        if dependency is None:
            return await send_and_wait()
        self._dependency = dependency
        dependency.begin()
        reply = await taken_reply(dependency, self._run.waiter.call_until_answered, send_and_wait)
        dependency.end()
        return reply

    def _generated_key(self) -> IdempotencyKey:
        """Return a key that retains the reply as long as the caller may be disconnected."""
        wait_ms = DEFAULT_TTL_MS if self._limit_s is None else int(1000 * self._limit_s)
        ttl_ms = min(max(wait_ms, MIN_REPLY_TTL_MS), DEFAULT_TTL_MS)
        return IdempotencyKey(secrets.token_hex(16), ttl_ms)

    def _request(self, key: IdempotencyKey, compared: Any) -> OpenRequest:
        call = self._run.name.group, wire_name(Store.ask_run), ()
        keyed = key.attach(call, ([], {}), (self._name, compared), {}, digest_level(self._client))
        _, _, (_, _, digest, _) = keyed
        request_id = request_id_for(key.key, nonce=secrets.token_hex(6))
        return OpenRequest(request_id, key.key, key.ttl_ms, digest)

    async def _write(self, request: OpenRequest, packed: bytes, content: Content | None) -> bytes:
        """Send a request. Returns an earlier reply with the same key, or `NO_REPLY`."""
        group, actor, id = self._run.name
        change = change_of(
            group,
            Store.ask_run,
            actor,
            id,
            plain_row(request),
            pickle.dumps((signal_name(self._name, request.id), packed), 5),
            large_value=None if content is None else (content.id, content.reference),
        )
        keyed = with_key(change, request.idempotency_key, request.ttl_ms, request.digest)
        return await self._run.waiter.write_within(
            cast("Change[bytes]", keyed), self._send_limit_s()
        )

    async def _wait(self, key: str) -> bytes:
        client = self._client
        group, actor, id = self._run.name
        query = query_of(group, Store.request_reply, actor, id, key)
        reply = submit_wait(client, self._run.name, reply_to_request(client, self._run.name, key))
        try:
            if (step := calling_step()) is not None:
                step_waits[reply] = StepWait(step, query, reply_topic(key))
            is_done = Response[None]()
            reply.add_done_callback(lambda _: is_done.set_result(None))
            try:
                await self._run.waiter.result(is_done, self._remaining_s())
            except TimedOut:
                pass
            else:
                return result_of(reply)
        finally:
            step_waits.pop(reply, None)
            reply.cancel()
        return await self._read_after_timeout(query)

    async def _read_after_timeout(self, query: Query[bytes | Plain[RunRecord]]) -> bytes:
        """Return the reply if it is now committed, or raise `TimedOut` with the reason."""
        try:
            found = await self._run.waiter.ask(query, ANSWER_S)
        except TimedOut, Overloaded:
            reason = "The island is not responding"
        else:
            if isinstance(found, bytes):
                return found
            run = parser_of(RunRecord)(found)
            reason = describe_wait(run)
            if run.state == WAITING and describe_signal(queue_name(self._name)) in run.note:
                reason += ", so it may have read this one without calling reply or fail"
        raise timed_out(
            f"{self._run.handle!r} did not reply to {self._name!r} within {self._limit_s:g} s. "
            f"{reason}. The request was not withdrawn, so repeat it only with the same "
            "idempotency_key"
        )

    def _free(self, key: str) -> None:
        """Remove a reply without waiting. If that fails, the reply expires."""
        group = self._run.name.group
        freeing = change_of(group, Store.free_keys, [(group, key)])
        submit = partial(self._client.submit, freeing, Response[None](), is_query=False)
        shared_loop().call_soon_threadsafe(submit)

    def _remaining_s(self) -> float | None:
        if self._limit_s is None:
            return None
        return max(self._began + self._limit_s - real_time.monotonic(), 0.0)

    def _send_limit_s(self) -> float | None:
        """Return the send timeout, extended if too short for the island to accept a request."""
        remaining_s = self._remaining_s()
        return None if remaining_s is None else max(remaining_s, ANSWER_S)
