"""The island calls behind each HTTP route."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from datetime import timedelta
from functools import partial
from hashlib import sha256
from typing import Any, Final, NamedTuple
from uuid import UUID

from fastapi import HTTPException, Response
from pydantic import BaseModel, Field

import paxos_ray
from paxos_ray import Actors, Run, RunStatus
from paxos_ray.http.actions import Action
from paxos_ray.http.bodies import JsonRequest
from paxos_ray.http.routes import url_of_run
from paxos_ray.http.runs import Runs, end_id
from paxos_ray.http.shapes import Shape
from paxos_ray.http.signatures import ResultType, Signature
from paxos_ray.http.waiting import DeferredResponse, EventStream, while_connected, within
from paxos_ray.island.group_room import GroupRoom

KEY_LIFETIME: Final = timedelta(days=4)
"""How long an Idempotency-Key is retained. Payment providers retry for three days."""

MAX_WAIT_S: Final = 60
"""The maximum time that a client can wait for a run to finish."""

CAPACITY_WAIT_S = 2.0
"""How long a call or start waits for server capacity before it fails with 429."""

_MAX_KEY_LENGTH: Final = 255


class Started(BaseModel):
    """The run started or joined by this request, or an earlier one with its Idempotency-Key."""

    id: str
    url: str = Field(description="The path to the run's status. Same as the Location header.")


class Cancellation(BaseModel):
    """The response to a cancellation. The run may still need to clean up."""

    cancelled: bool = Field(description="False if the run had already ended.")


class Exchange(NamedTuple):
    """A request that the application has authorized, with its validated body."""

    group: Actors[Any]
    room: GroupRoom
    runs: Runs
    request: JsonRequest
    action: Action
    tenant: str | None
    body: Any

    async def call(self, signature: Signature) -> Response:
        """Call a method or a query."""
        arguments = await self._arguments(signature)
        options = {"create": False} if self.action.kind == "query" else self._key_options()
        method = await self._method(**options)

        async def call() -> Any:
            return await (await method.submit(**arguments))

        value = await within(self.runs.timeout_s, call())
        return _json(signature.result.json(value, self.runs.keys))

    async def start(self, signature: Signature, if_open: str) -> Response:
        """Start a run, or return an open run of the workflow if `if_open` selects one."""
        arguments = await self._arguments(signature)
        options = {**self._key_options(), "if_open": if_open}
        method = await self._method(run_id=self._key(), tenant=self.tenant, **options)

        async def start() -> Any:
            async with self._starting(if_open):
                return await method.start_async(**arguments)

        run = await within(self.runs.timeout_s, start())
        url = url_of_run(self.request.scope, run.id)
        response = _json(Started(id=run.id, url=url).model_dump_json(), 202)
        response.headers["Location"] = url
        return response

    async def status(self, wait_s: float) -> Response:
        """Return a run's status, after waiting up to `wait_s` for the run to finish."""
        run = self._run()
        status = await self.runs.status(run)
        if wait_s and not status.has_ended:
            return DeferredResponse(partial(self._status_after_wait, run, wait_s))
        return await self._described(run, status)

    async def events(self, after: str, last_event_id: str) -> Response:
        """Stream a run's output."""
        run = self._run()
        status = await self.runs.status(run)
        last_id = last_event_id or after
        if status.has_ended and last_id == end_id(status):
            return Response(status_code=204, headers={"Cache-Control": "no-store"})
        offset = int(last_id.partition("-")[0])
        if offset > status.outputs:
            raise HTTPException(409, "The run has no event with this id.")
        return EventStream(self.runs.events(run, offset))

    async def signal(self, shape: Shape) -> Response:
        """Send a signal to a run."""
        await self._send_to_run(Run.signal_async, shape)
        return Response(status_code=204)

    async def ask(self, shape: Shape, reply: ResultType) -> Response:
        """Send a request to a run and respond with its reply."""
        # `_send_to_run` enforces the timeout. This one also sets how long the reply is stored.
        ask = partial(Run.ask_async, timeout_s=self.runs.timeout_s)
        value = await self._send_to_run(ask, shape)
        return _json(reply.json(value, self.runs.keys))

    async def _send_to_run(self, send: Callable[..., Awaitable[Any]], shape: Shape) -> Any:
        """Check that the run is served, and pass the body to a method of `Run`."""
        value = self.body if self.runs.keys is None else self.runs.keys.added(self.body, shape)
        run = self._run()
        options = self._key_options()
        try:
            status = await run.status_async(timeout_s=self.runs.timeout_s)
        except paxos_ray.UnknownRun:
            if not options:  # a retry succeeds even if the run is gone
                raise
        else:
            self.runs.check(status)
            if self.tenant is not None and status.state in ("queued", "paused"):
                check = self.room.check_early_signal(self.group, len(self.request.canonical))
                await within(self.runs.timeout_s, check)
        assert self.action.name is not None
        return await within(self.runs.timeout_s, send(run, self.action.name, value, **options))

    async def cancel(self) -> Response:
        """Cancel a run."""
        run = self._run()
        await self.runs.status(run)
        cancelled = await within(self.runs.timeout_s, run.cancel_async())
        return _json(Cancellation(cancelled=cancelled).model_dump_json(), 202)

    async def _status_after_wait(self, run: Run[Any], wait_s: float) -> Response:
        waiting = while_connected(self.request.receive, run.wait_async(wait_s))
        status = self.runs.check(await within(wait_s + self.runs.timeout_s, waiting))
        return await self._described(run, status)

    async def _described(self, run: Run[Any], status: RunStatus) -> Response:
        described = await self.runs.describe(run, status)
        return _json(described.model_dump_json(exclude_defaults=True))

    async def _arguments(self, signature: Signature) -> dict[str, Any]:
        signature.check_url(self.request.query_params, await self.request.json())
        return signature.arguments_in(self.body, self.runs.keys)

    def _starting(self, if_open: str) -> AbstractAsyncContextManager[None]:
        if self.tenant is None:
            return nullcontext()
        size = len(self.request.canonical)
        return self.room.starting(
            self.group,
            self.tenant,
            size,
            self._actor_key(),
            self._key(),
            self.action.name or "",
            if_open,
        )

    def _actor_key(self) -> str | int | UUID:
        key = self.action.key
        return key if self.runs.keys is None else f"{self.runs.keys.prefix}{key}"

    async def _method(self, **options: Any) -> Any:
        name = self.action.name
        assert name is not None
        actor = self.group[self._actor_key()]
        # Not `getattr`, which would find the handle's own members, such as `call`, first.
        if name in dir(actor):
            method = actor.__getattr__(name)
        else:  # missing from newly deployed code, so the handle asks the island again
            method = await within(self.runs.timeout_s, asyncio.to_thread(actor.__getattr__, name))
        method = method._unordered(self.tenant)  # noqa: SLF001 - HTTP clients are independent
        return method.options(timeout_s=min(CAPACITY_WAIT_S, self.runs.timeout_s / 2), **options)

    def _run(self) -> Run[Any]:
        assert self.action.run_id is not None
        return self.group.run(self._actor_key(), self.action.run_id)

    def _key(self) -> str | None:
        key = self.request.headers.get("idempotency-key")
        if key is None:
            return None
        with suppress(UnicodeError):  # curl sends UTF-8; browsers send Latin-1
            key = key.encode("latin-1").decode()
        if key in ("", ".", "..") or len(key) > _MAX_KEY_LENGTH:  # URLs cannot carry dot segments
            rule = f"have 1 to {_MAX_KEY_LENGTH} characters, and be neither '.' nor '..'"
            raise HTTPException(422, f"The Idempotency-Key must {rule}.")
        return key

    def _key_options(self) -> dict[str, Any]:
        if (key := self._key()) is None:
            return {}
        return {
            # Hash the key so that a client cannot use up a key that the application needs for its
            # own calls.
            "idempotency_key": f"http {sha256(key.encode()).hexdigest()[:32]}",
            "idempotency_ttl_ms": KEY_LIFETIME,
            "compare_by": self.request.canonical,
        }


def _json(body: str | bytes, status: int = 200) -> Response:
    return Response(body, status, {"Cache-Control": "no-store"}, "application/json")
