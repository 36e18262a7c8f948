"""Serve the agent in chat.py with Ray Serve.

A crash never repeats a completed model or tool call.

    pip install 'pydantic-ai-slim>=2.86,<3' 'fastapi>=0.172,<1' 'uvicorn>=0.59,<1' 'ray[serve]'
    python examples/agent/server.py

    curl localhost:8000/chats/ann/ask -H 'Idempotency-Key: q1' --json '{"text": "My rope tore"}'
    curl -N localhost:8000/chats/ann/runs/q1/events    # shows the approval's ID
    curl localhost:8000/chats/ann/runs/q1/signals/approval --json '{"id": "ID", "approved": true}'
    curl -X POST localhost:8000/chats/ann/runs/q1/cancel

The model is scripted, so it needs no API key or network access. The server has no authentication.
"""

import signal

import ray
from chat import Chat
from fastapi import FastAPI
from ray import serve

import paxos_ray
from paxos_ray.agents import Approval
from paxos_ray.http import router


def make_api() -> FastAPI:
    """Build the routes. None of them blocks a thread while it waits."""
    chats = paxos_ray.attach("agent").actors("chats")
    routes = router(chats, Chat, methods=["ask"], signals={"approval": Approval})
    api = FastAPI()
    api.include_router(routes, prefix="/chats")
    return api


@serve.deployment(max_ongoing_requests=1_000, ray_actor_options={"num_cpus": 0})
@serve.ingress(make_api)
class Server:
    """A stateless server, so any replica can resume any stream."""


def start(port: int) -> paxos_ray.Island:
    """Start Ray, the island and the server."""
    # Keep Pydantic AI from printing a banner and checking online for new versions.
    quiet = {"PYDANTIC_AI_NO_BANNER": "1", "PYDANTIC_AI_NO_VERSION_CHECK": "1"}
    ray.init(include_dashboard=False, runtime_env={"env_vars": quiet})
    island = paxos_ray.launch("agent", progress=False)
    limits = {"model": paxos_ray.Limit(at_once=20, per_minute=500)}  # shared by all chats
    island.actors("chats", Chat, source=True, hosts=1, limits=limits)
    serve.start(http_options={"host": "127.0.0.1", "port": port})
    serve.run(Server.bind())
    return island


if __name__ == "__main__":
    start(8000)
    signal.pause()
