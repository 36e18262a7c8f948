"""The calls on the socket of an island's owner. `PROTOCOL` is their version."""

from __future__ import annotations

from typing import Any, NamedTuple

MAKE_WAY = "make_way"
"""Asks an owner to stop if it is the parent of a reloader. The answer is None if it will not. All
versions of the protocol have this call."""

ADMIT = "admit"
"""The first call of a command, with its proof of the island's secret. It returns a `Welcome`."""

ATTACH = "attach"
"""The first call of a client, with the same proof. It returns a `ClientWelcome`."""

CALL = "call"
"""A call with a `Request`. It returns the result and the error of the method."""


class Welcome(NamedTuple):
    """The root of an island's cluster id, and the id of its citizen."""

    root: str
    citizen_id: str


class ClientWelcome(NamedTuple):
    """The fields of `Welcome`, and what a client must know about earlier workers."""

    root: str
    citizen_id: str
    history: tuple[str, ...]
    """The ids of the latest workers that served clients from this folder, ending with this one."""
    follows_stop: bool
    """Whether the previous worker was stopped, as opposed to crashing."""


class Request(NamedTuple):
    """A call of a method of the island's server, or of the `host` with this id.

    There are four more methods:

    - `adopt` takes the sessions that the caller has from an earlier connection.
    - `start_hosts` takes a group that the caller uses.
    - `await_class` delays all later calls while the worker may be about to deploy a group.
    - `supervise` calls `Hosts.supervise`."""

    method: str
    arguments: tuple[Any, ...]
    host: str | None = None
