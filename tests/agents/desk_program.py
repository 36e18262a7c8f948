"""What the clients of `test_upgrade.py` do. It only uses the API of release 0.14.0."""

import importlib
import socket
import sys
import threading

import uvicorn
from fastapi import FastAPI

from paxos_ray.http import router


def load(checkout):
    """Import the class from this folder, in place of any earlier version."""
    for name in [name for name in sys.modules if name.partition(".")[0] == "desk"]:
        del sys.modules[name]
    sys.path.insert(0, checkout)
    return importlib.import_module("desk.chat").Desk


def serve(group, cls):
    """Serve a group in a thread, and return the port."""
    app = FastAPI()
    signals = {"more": int, "approval": dict}
    app.include_router(router(group, cls, methods=["add", "bill", "ask"], signals=signals))
    listener = socket.create_server(("127.0.0.1", 0))
    server = uvicorn.Server(uvicorn.Config(app, loop="asyncio", ws="none", log_config=None))
    threading.Thread(target=server.run, args=([listener],), daemon=True).start()
    return listener.getsockname()[1]
