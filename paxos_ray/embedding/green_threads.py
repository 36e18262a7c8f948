"""Rejects a process in which gevent has replaced threads with greenlets.

Workers and clients both run asyncio loops in background threads. As greenlets, those would share
the application's OS thread, where asyncio allows only one running loop. All application code would
also seem to run inside that loop, so Django would reject its queries."""

import queue
import sys

from paxos_ray.wire.errors import InvalidArgument


def reject_gevent(function: str) -> None:
    """Raise `InvalidArgument`, naming the public `function`, if threads or queues are gevent's."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None:
        return
    if monkey.is_module_patched("threading") or queue.SimpleQueue.__module__.startswith("gevent"):
        raise InvalidArgument(
            f"{function} needs real threads, but gevent has monkey-patched this process. Run it "
            "without gevent, for example with `gunicorn --worker-class gthread` or `celery worker "
            "--pool threads`. Or serve the actors from another process with `paxos-ray http`, and "
            "call them over HTTP"
        )
