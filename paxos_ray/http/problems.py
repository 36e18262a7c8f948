"""Converts exceptions to RFC 9457 problem details.

An exception message can contain addresses, arguments or secrets. Clients therefore see it only if
the application lists the exception's class, or if it is an `HTTPException`.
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
"""The Retry-After delay for each status after which a retry may succeed."""

Errors = Mapping[type[Exception], int]

_MAX_FIELDS: Final = 20
_MAX_TEXT_LENGTH: Final = 200
_MAY_APPLY: Final = "The request may still take effect: repeat it with the same Idempotency-Key."


class NotJson(Exception):
    """A result or output cannot be serialized as JSON."""


_KNOWN: Final[dict[type[Exception], tuple[int, str]]] = {
    paxos_ray.UnknownActor: (404, "There is no actor with this key."),
    paxos_ray.UnknownRun: (404, "There is no such run, or it has expired."),
    paxos_ray.UnknownMethod: (404, "The deployed class has no such method."),
    paxos_ray.WrongRunState: (409, "The run has ended, is paused, or will not reply."),
    paxos_ray.TurnCancelled: (409, "The call was cancelled and had no effect."),
    paxos_ray.ActorErased: (410, "The actor was erased after this request was first sent."),
    paxos_ray.TooLarge: (413, "The arguments, the result or the actor would be too large."),
    paxos_ray.IdempotencyConflict: (422, "This Idempotency-Key was used for another request."),
    paxos_ray.InvalidArguments: (422, "The arguments do not match the deployed method."),
    paxos_ray.Overloaded: (429, "The server has too many pending calls."),
    paxos_ray.TooManyMessages: (429, "Too much work is waiting."),
    paxos_ray.TooManyKeys: (429, "There is no capacity for another Idempotency-Key."),
    NotJson: (
        500,
        "The method succeeded, but its result is not valid JSON for its annotated type.",
    ),
    paxos_ray.UnknownObject: (503, "The actors are not deployed."),
    paxos_ray.IslandHeld: (503, "The island was restored and has not been released yet."),
    paxos_ray.UpgradeNeeded: (503, "The island runs an earlier release than this server."),
    paxos_ray.NoQuorum: (503, f"The island has no majority. {_MAY_APPLY}"),
    paxos_ray.IslandError: (503, f"The island is not available. {_MAY_APPLY}"),
    paxos_ray.TimedOut: (504, f"The request timed out. {_MAY_APPLY}"),
    paxos_ray.IslandFull: (507, "The island has reached its quota."),
}


class Problem(BaseModel):
    """An error in the RFC 9457 format."""

    status: int
    title: str
    detail: str
    code: str = Field(description="A machine-readable name, such as UnknownRun.")
    fields: dict[str, str] = Field({}, description="Validation errors, keyed by location.")

    def response(self, headers: Mapping[str, str] | None = None) -> Response:
        """Return a response with this problem as its body."""
        body = self.model_dump_json(exclude_defaults=True)
        response = Response(body, self.status, headers, MEDIA_TYPE)
        if self.status in RETRY_AFTER_S:
            response.headers.setdefault("Retry-After", str(RETRY_AFTER_S[self.status]))
        return response


def _problem(status: int, detail: str, code: str = "") -> Problem:
    title = responses.get(status, "Error")
    detail = detail.encode(errors="replace").decode()
    return Problem(status=status, title=title, detail=detail, code=code or "Refused", fields={})


INTERNAL: Final = _problem(
    500, "An error occurred. An operator can look up the details.", "Internal"
)


def problem(status: int, detail: str, headers: Mapping[str, str] | None = None) -> Response:
    """Build an error response in the router's format, for your own routes and middleware.

    Args:
        status: The HTTP status code.
        detail: The message to show to the client.
        headers: Additional response headers.

    Returns:
        An `application/problem+json` response, as defined by RFC 9457.
    """
    return _problem(status, detail).response(headers)


def for_read(found: Problem) -> Problem:
    """Reword a problem for a read-only request."""
    return found.model_copy(update={"detail": found.detail.removesuffix(f" {_MAY_APPLY}")})


def is_from_method(error: Exception) -> bool:
    """Return whether an actor's code raised the exception."""
    return isinstance(error.__cause__, paxos_ray.RemoteTraceback)


def _text_of(error: Exception) -> str:
    """Return an exception's message, unwrapping Ray task errors.

    Ray re-raises a task's exception as a subclass whose message is the whole traceback.
    """
    if type(error).__name__.startswith("RayTaskError"):
        return _text_of(getattr(error, "cause", Exception()))
    return str(error)


def problem_of_run(error: Exception, errors: Errors) -> Problem:
    """Return the problem for a failed run.

    The problem never suggests resending the request, because that would not retry the run.
    """
    found = problem_of(error, errors)
    is_named = any(kind.__name__ == found.code for kind in errors)
    return INTERNAL if found.status in RETRY_AFTER_S and not is_named else found


def problem_of(error: Exception, errors: Errors) -> Problem:
    """Return the problem to show to a client.

    `errors` lists the exception classes that the application exposes.
    """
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
        # Listing `ValueError` must not expose the island errors that derive from it.
        if kind in errors and (not is_own or issubclass(kind, paxos_ray.PaxosError)):
            return _problem(errors[kind], _text_of(error), kind.__name__)
        if kind in _KNOWN:
            status, detail = _KNOWN[kind]
            # An `UnknownRun` raised inside a method, for example, is not the client's fault.
            if status in RETRY_AFTER_S or not is_from_method(error):
                return _problem(status, detail, kind.__name__)
    return INTERNAL
