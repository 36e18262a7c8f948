"""Tells the dependencies of an application what a request is about to do."""

from dataclasses import dataclass
from typing import Literal
from uuid import UUID

from fastapi import Request

Kind = Literal["call", "query", "start", "status", "events", "signal", "ask", "cancel"]


@dataclass(frozen=True, slots=True)
class Action:
    """A request of this `kind` to the actor with this `key`, as the path has it: without a tenant.

    The kinds `"call"`, `"query"` and `"start"` have the `name` of their method. `"status"`,
    `"events"`, `"cancel"`, `"signal"` and `"ask"` have a `run_id`, and the last two also have the
    `name` of their signal or request."""

    kind: Kind
    key: str | int | UUID
    name: str | None = None
    run_id: str | None = None


async def action(request: Request) -> Action:
    """A dependency that gives the `Action` of a request: write `Depends(action)`. It works only on
    the routes of a `router`."""
    found: Action = request.scope["route"].endpoint.action_of(request.path_params)
    return found
