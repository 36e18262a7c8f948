"""Turns exceptions into the problem details of RFC 9457.

The text of an exception can have addresses, arguments or secrets. So a client gets it only if the
application has named the exception's class, or if it is an `HTTPException`.
"""

from collections.abc import Mapping
from http.client import responses
from typing import Any, Final

from fastapi import Response
from fastapi.exceptions import RequestValidationError
from pydantic import BaseModel, Field
from pydantic_core import to_json
from starlette.exceptions import HTTPException

import paxos_ray

MEDIA_TYPE: Final = "application/problem+json"

RETRY_AFTER_S: Final = {429: 5, 503: 2, 504: 2, 507: 60}
"""The statuses after which the same request may succeed."""

Errors = Mapping[type[Exception], int]

_MAX_FIELDS: Final = 20
_MAX_TEXT_LENGTH: Final = 200
_MAY_APPLY: Final = "The request may still take effect: repeat it with the same Idempotency-Key."


class NotJson(Exception):
    """A result or an output cannot be written as JSON."""


_KNOWN: Final[dict[type[Exception], tuple[int, str]]] = {
    paxos_ray.UnknownActor: (404, "There is no actor with this key."),
    paxos_ray.UnknownRun: (404, "There is no such run, or it has expired."),
    paxos_ray.UnknownMethod: (404, "The deployed class has no such method."),
    paxos_ray.WrongRunState: (409, "The run has ended, is paused, or will not reply."),
    paxos_ray.TurnCancelled: (409, "The call was cancelled, and has changed nothing."),
    paxos_ray.ActorErased: (410, "The actor was erased after this request was first sent."),
    paxos_ray.TooLarge: (413, "The arguments, the result or the actor would be too large."),
    paxos_ray.IdempotencyConflict: (422, "This Idempotency-Key was used for another request."),
    paxos_ray.InvalidArguments: (422, "The arguments do not fit the deployed method."),
    paxos_ray.Overloaded: (429, "The server has too many unanswered calls."),
    paxos_ray.TooManyMessages: (429, "Too much work is waiting."),
    paxos_ray.TooManyKeys: (429, "There is no room for another Idempotency-Key."),
    NotJson: (500, "The method has succeeded, but its result is no JSON of its annotated type."),
    paxos_ray.UnknownObject: (503, "The actors are not deployed."),
    paxos_ray.IslandHeld: (503, "The island was restored, and is not released yet."),
    paxos_ray.UpgradeNeeded: (503, "The island runs an earlier release than this server."),
    paxos_ray.NoQuorum: (503, f"The island has no majority. {_MAY_APPLY}"),
    paxos_ray.IslandError: (503, f"The island is not available. {_MAY_APPLY}"),
    paxos_ray.TimedOut: (504, f"There was no answer in time. {_MAY_APPLY}"),
    paxos_ray.IslandFull: (507, "The island has reached its quota."),
}


class Problem(BaseModel):
    """An error, as in RFC 9457."""

    status: int
    title: str
    detail: str
    code: str = Field(description="A name for programs, such as UnknownRun.")
    fields: dict[str, str] = Field({}, description="The mistakes in a request, by their places.")

    def response(self, headers: Mapping[str, str] | None = None) -> Response:
        """The response that has this problem as its body."""
        body = self.model_dump_json(exclude_defaults=True)
        response = Response(body, self.status, headers, MEDIA_TYPE)
        if self.status in RETRY_AFTER_S:
            response.headers.setdefault("Retry-After", str(RETRY_AFTER_S[self.status]))
        return response


def _problem(status: int, detail: str, code: str = "") -> Problem:
    title = responses.get(status, "Error")
    detail = detail.encode(errors="replace").decode()
    return Problem(status=status, title=title, detail=detail, code=code or "Refused", fields={})


INTERNAL: Final = _problem(500, "An error has occurred, which operators can look up.", "Internal")


def problem(status: int, detail: str, headers: Mapping[str, str] | None = None) -> Response:
    """An error response in the router's form, for your own routes and middleware."""
    return _problem(status, detail).response(headers)


def for_read(found: Problem) -> Problem:
    """A problem as it is worded for a request that changes nothing."""
    return found.model_copy(update={"detail": found.detail.removesuffix(f" {_MAY_APPLY}")})


def is_from_method(error: Exception) -> bool:
    """Whether the code of an actor has raised this exception."""
    return isinstance(error.__cause__, paxos_ray.RemoteTraceback)


def _text_of(error: Exception) -> str:
    """Ray raises the exception of a task as a subclass whose text is the whole traceback."""
    if type(error).__name__.startswith("RayTaskError"):
        return _text_of(getattr(error, "cause", Exception()))
    return str(error)


def problem_of_run(error: Exception, errors: Errors) -> Problem:
    """The problem of a failed run. It never advises a repetition, which would not retry the run."""
    found = problem_of(error, errors)
    is_named = any(kind.__name__ == found.code for kind in errors)
    return INTERNAL if found.status in RETRY_AFTER_S and not is_named else found


def problem_of(error: Exception, errors: Errors) -> Problem:
    """The problem that a client is shown. `errors` has the classes that the application names."""
    if isinstance(error, RequestValidationError):
        invalid = _problem(422, "The request is not valid.", "InvalidRequest")
        for each in error.errors()[:_MAX_FIELDS]:
            place = ".".join(map(str, each["loc"]))
            invalid.fields[place[:_MAX_TEXT_LENGTH]] = each["msg"][:_MAX_TEXT_LENGTH]
        return invalid
    if isinstance(error, HTTPException):
        detail: Any = error.detail
        text = detail if isinstance(detail, str) else to_json(detail).decode()
        return _problem(error.status_code, text)
    # A user's exception with a custom constructor arrives as an `OperationFailed`, too.
    is_own = issubclass(getattr(type(error), "__paxos_class__", type(error)), paxos_ray.PaxosError)
    for kind in type(error).__mro__:
        # Naming `ValueError` must not publish those errors of the island that derive from it.
        if kind in errors and (not is_own or issubclass(kind, paxos_ray.PaxosError)):
            return _problem(errors[kind], _text_of(error), kind.__name__)
        if kind in _KNOWN:
            status, detail = _KNOWN[kind]
            # An `UnknownRun` inside a method, for example, is not the client's mistake.
            if status in RETRY_AFTER_S or not is_from_method(error):
                return _problem(status, detail, kind.__name__)
    return INTERNAL
