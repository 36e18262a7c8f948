"""An agent of pydantic-ai behind Ray Serve. A crash repeats no finished call of its model or tools.

    pip install 'ray[serve]' pydantic-ai-slim
    python examples/agent/server.py

    curl localhost:8000/chats/ann -H 'Idempotency-Key: q1' --json '{"text": "My rope tore"}'
    curl -N localhost:8000/chats/ann/q1/events    # to resume, add -H 'Last-Event-ID: 3'
    curl localhost:8000/chats/ann/q1/approvals/ID --json '{"approved": true}'   # ID is in the event
    curl -X POST localhost:8000/chats/ann/q1/stop

Its runs are pinned, so you can change it and deploy it while conversations are open.

The model is scripted, so it needs neither a key nor a network. The server has no login.
"""

import asyncio
import json
import signal
from collections.abc import AsyncIterator
from typing import Annotated, Any

import ray
from fastapi import Body, FastAPI, Header, Request
from fastapi.responses import JSONResponse, StreamingResponse
from pydantic_ai import Agent, FunctionToolset, ModelMessage, ModelResponse, WrapperToolset
from pydantic_ai.messages import PartDeltaEvent, PartStartEvent, TextPart, TextPartDelta
from pydantic_ai.models.function import AgentInfo, DeltaToolCall, FunctionModel
from pydantic_ai.models.wrapper import WrapperModel
from ray import serve

import paxos_ray

# -- the model and a tool -------------------------------------------------------------------------

PROMPT = "Begin with: I am sorry about that."


async def script(messages: list[ModelMessage], info: AgentInfo) -> AsyncIterator[Any]:
    """Stands for a model: it asks for a refund, and then tells the outcome word by word."""
    last = messages[-1].parts[-1]
    if last.part_kind == "user-prompt":
        yield {0: DeltaToolCall("refund", '{"euros": 30}')}
        return
    opening = str(info.instructions).removeprefix("Begin with: ")
    for word in f"{opening} Your refund was {last.content}.".split():
        yield f"{word} "
        await asyncio.sleep(0.2)


async def refund(euros: int) -> str:
    """Pay money back to the customer."""
    await paxos_ray.context().island.counter("refunded").increment.remote(euros)
    return "paid"


# -- the workflow ---------------------------------------------------------------------------------


class DurableModel(WrapperModel):
    """Makes each request to a model a step, which emits the tokens."""

    async def request(self, *request: Any) -> ModelResponse:
        """The step has a key, because messages hold times and ids that differ in a replay."""
        step = paxos_ray.step.options(key="model", attempts=3, limit="model")
        return await step(self._stream, *request)

    async def _stream(self, *request: Any) -> ModelResponse:
        async with self.wrapped.request_stream(*request) as stream:
            async for event in stream:
                match event:
                    case (
                        PartStartEvent(part=TextPart(content=token))
                        | PartDeltaEvent(delta=TextPartDelta(content_delta=token))
                    ):
                        paxos_ray.context().emit(("token", {"text": token}))
            return stream.get()


class ApprovedTools(WrapperToolset):
    """Makes each call of a tool a step, which a person must approve."""

    async def call_tool(self, name: str, tool_args: dict[str, Any], ctx: Any, tool: Any) -> Any:
        """Each call has its own signal, so a second click cannot approve the next call."""
        context, id = paxos_ray.context(), ctx.tool_call_id
        context.emit(("approval", {"id": id, "tool": name, "arguments": tool_args}))
        if not await context.receive(f"approval {id}"):
            return "declined"
        step = paxos_ray.step.options(key=f"{name} {id}")
        return await step(self.wrapped.call_tool, name, tool_args, ctx, tool)


class Chat:
    """A durable actor for each conversation."""

    def __init__(self) -> None:
        self.history: list[ModelMessage] = []

    @paxos_ray.workflow(pinned=True)
    async def ask(self, text: str) -> str:
        """Let the agent answer. For a real model, pass its name to `DurableModel`."""
        model = DurableModel(FunctionModel(stream_function=script))
        tools = ApprovedTools(FunctionToolset([refund]))
        agent = Agent(model, instructions=PROMPT, toolsets=[tools])
        result = await agent.run(text, message_history=self.history)
        self.history = result.all_messages()
        return result.output


# -- the server -----------------------------------------------------------------------------------

HTTP_STATUS = {
    paxos_ray.UnknownRun: 404,
    paxos_ray.WrongRunState: 409,
    paxos_ray.IdempotencyConflict: 422,
    paxos_ray.InvalidArgument: 422,
}


async def events_of(run: paxos_ray.Run[str], after: int) -> AsyncIterator[str]:
    """The output of a run as server-sent events. A `reset` voids the earlier tokens of its step."""
    async for output in run.follow(after):
        kind, data = ("reset", {}) if output.is_reset else output.value
        data["step"] = output.step
        yield f"id: {output.offset}\nevent: {kind}\ndata: {json.dumps(data)}\n\n"
    status = await run.status_async()
    yield f"event: end\ndata: {json.dumps({'state': status.state})}\n\n"


def make_api() -> FastAPI:
    """The routes. None of them holds a thread while it waits."""
    api, chats = FastAPI(), paxos_ray.attach("agent").actors("chats")

    @api.post("/chats/{chat}", status_code=202)
    async def ask(
        chat: str, text: Annotated[str, Body(embed=True)], idempotency_key: Annotated[str, Header()]
    ) -> dict[str, str]:
        run = await chats[chat].ask.options(run_id=idempotency_key).start_async(text)
        return {"run": run.id}

    @api.get("/chats/{chat}/{id}/events")
    async def events(chat: str, id: str, last_event_id: Annotated[int, Header(ge=0)] = 0) -> Any:
        run = chats.run(chat, id)
        await run.status_async()  # refuses an unknown run before the stream begins
        return StreamingResponse(events_of(run, last_event_id), media_type="text/event-stream")

    @api.post("/chats/{chat}/{id}/approvals/{call}")
    async def approve(
        chat: str, id: str, call: str, approved: Annotated[bool, Body(embed=True)]
    ) -> None:
        await chats.run(chat, id).signal_async(f"approval {call}", approved, idempotency_key=call)

    @api.post("/chats/{chat}/{id}/stop")
    async def stop(chat: str, id: str) -> dict[str, bool]:
        return {"stopped": await chats.run(chat, id).cancel_async()}

    async def refuse(_: Request, error: Exception) -> JSONResponse:
        return JSONResponse({"detail": str(error)}, HTTP_STATUS.get(type(error), 400))

    for kind in HTTP_STATUS:
        api.add_exception_handler(kind, refuse)
    return api


@serve.deployment(max_ongoing_requests=1_000, ray_actor_options={"num_cpus": 0})
@serve.ingress(make_api)
class Server:
    """It has no state, so any replica can go on with any stream."""


def start(port: int) -> paxos_ray.Island:
    """Start Ray, the island and the server."""
    # Otherwise pydantic-ai prints a banner, and asks its makers' server for new versions.
    quiet = {"PYDANTIC_AI_NO_BANNER": "1", "PYDANTIC_AI_NO_VERSION_CHECK": "1"}
    ray.init(include_dashboard=False, runtime_env={"env_vars": quiet})
    island = paxos_ray.launch("agent", progress=False)
    limits = {"model": paxos_ray.Limit(at_once=20, per_minute=500)}  # for all chats together
    island.actors("chats", Chat, hosts=1, limits=limits)
    serve.start(http_options={"host": "127.0.0.1", "port": port})
    serve.run(Server.bind())
    return island


if __name__ == "__main__":
    start(8000)
    signal.pause()
