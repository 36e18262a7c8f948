"""The calls on the socket of an island's owner. `PROTOCOL` is their version."""

from __future__ import annotations

from typing import Any, NamedTuple

MAKE_WAY = "make_way"
"""Asks an owner to stop if it is the parent of a reloader. The answer is None if it will not. All
versions of the protocol have this call."""

ADMIT = "admit"
"""The first call of a command, with its proof of the island's secret. It returns a `Welcome`."""

CALL = "call"
"""A call with a `Request`. It returns the result and the error of the method."""


class Welcome(NamedTuple):
    """The root of an island's cluster id, and the id of its citizen."""

    root: str
    citizen_id: str


class Request(NamedTuple):
    """A call of a method of the island's server, or of the `host` with this id. There are three
    more: `adopt` takes the sessions that the command has from an earlier connection, `start_hosts`
    a group that it uses, and `supervise` is that of `Hosts`."""

    method: str
    arguments: tuple[Any, ...]
    host: str | None = None
