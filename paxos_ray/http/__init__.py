"""A FastAPI router that serves durable actors over HTTP."""

from importlib.util import find_spec

if find_spec("fastapi") is None:
    raise ModuleNotFoundError(
        "HTTP needs FastAPI: pip install 'fastapi>=0.172,<1' 'uvicorn>=0.59,<1'", name="fastapi"
    )

from paxos_ray.http.actions import Action, action
from paxos_ray.http.problems import problem
from paxos_ray.http.routing import router

__all__ = ["Action", "action", "problem", "router"]
