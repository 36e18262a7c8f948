"""Runs the Python examples of a guide in this process."""

import ast
import asyncio
import inspect
import sys
from types import ModuleType
from typing import Any

import pytest
import ray

import paxos_ray
from tests.shown import not_printed

ON_AN_ISLAND = (
    *("actors", "async", "classes", "collections", "workflows", "determinism", "objects"),
    *("many-runs", "ray-steps", "reads", "sessions", "streams", "tenants", "types"),
    *("failures", "new-code", "erasing", "several-islands", "porting"),
)
"""The pages whose examples assume an empty `island` on Ray, named shop."""


def run(shown: list[str], capsys: pytest.CaptureFixture[str], **variables: Any) -> None:
    """Run the examples of a page in order, and check their output. They may use `await` outside of
    functions."""
    assert shown
    names = {"__name__": "page", **variables}
    capsys.readouterr()
    with asyncio.Runner() as runner:
        for program in shown:
            flags = ast.PyCF_ALLOW_TOP_LEVEL_AWAIT
            code = compile(program, "page", "exec", flags, dont_inherit=True)
            if code.co_flags & inspect.CO_COROUTINE:
                runner.run(eval(code, names))
            else:
                exec(code, names)
            printed = capsys.readouterr().out
            assert not_printed(program, printed) == [], printed


def run_on(island: paxos_ray.Island, shown: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    """Run the examples of a page in `ON_AN_ISLAND`, and empty the island for the next page."""
    serve = _serve()
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, "ray.serve", serve)
        patch.setattr(ray, "serve", serve, raising=False)
        run(shown, capsys, paxos_ray=paxos_ray, island=island)
    for name in island.objects():
        island.retire(name)


def _serve() -> ModuleType:
    """A stand-in for Ray Serve, which the tests do not install. It creates a deployment in this
    process, and calls it once."""

    def deployment(**_: Any) -> Any:
        def mark(cls: Any) -> Any:
            cls.bind = classmethod(lambda cls, *arguments: cls(*arguments))
            return cls

        return mark

    module: Any = ModuleType("ray.serve")
    module.deployment = deployment
    module.run = lambda app: asyncio.run(app(None))
    return module
