"""Servers for a group on a test island. FastAPI is imported late, to keep the collection quick."""

import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from tests.http.shop import Line, Order, SoldOut

SERVED = {
    "methods": ["add", "count", "find", "place", "echo", "row", "fail", "crash"],
    "signals": {"approval": bool, "line *": Line, "go": None},
    "errors": {SoldOut: 409},
}


@pytest.fixture
def orders(paxos_island: Any) -> Any:
    return paxos_island.actors("orders", Order, hosts=1)


@pytest.fixture
def listen() -> Iterator[Any]:
    """A function that serves an application under uvicorn, and returns a client of it."""
    import httpx
    import uvicorn

    def listen(app: Any, prefix: str = "/orders") -> httpx.Client:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        url = f"http://127.0.0.1:{listener.getsockname()[1]}{prefix}"
        options = {"loop": "asyncio", "ws": "none", "log_config": None, "timeout_keep_alive": 300}
        server = uvicorn.Server(uvicorn.Config(app, **options))
        thread = threading.Thread(target=server.run, args=([listener],), daemon=True)
        thread.start()
        stack.callback(thread.join, 90)
        stack.callback(setattr, server, "should_exit", True)
        client = httpx.Client(base_url=url, timeout=90, trust_env=False, verify=False)
        client.app = app
        client.requests_in_server = server.server_state.tasks
        return stack.enter_context(client)

    with ExitStack() as stack:
        yield listen


@pytest.fixture
def serve(orders: Any, listen: Any) -> Any:
    """A function that serves `orders` with further options of `router`, and returns a client."""
    from fastapi import FastAPI

    from paxos_ray.http import router

    def serve(app: Any = None, **options: Any) -> Any:
        app = app or FastAPI()
        app.include_router(router(orders, Order, **SERVED | options), prefix="/orders")
        return listen(app)

    return serve


@pytest.fixture
def web(serve: Any) -> Any:
    return serve()
