"""Declares the options for handle methods, as in `stock.get.options(consistency="session")`.

Several classes have an `options` method, and the ones for durable actors accept extra keywords. To
avoid repeating keyword lists, each list is a `TypedDict` that a method accepts as
`**options: Unpack[CallOptions]`. Type checkers and editors understand this form. Python does not
enforce it at runtime, so `with_keywords` does.

`durable.calling.method_options` adds the options for durable actors.
"""

from collections.abc import Callable
from functools import wraps
from inspect import Parameter
from typing import Any, Literal, TypedDict, cast

from paxos_ray.client.read_batches import Consistency
from paxos_ray.machines.user_code.annotations import signature_of
from paxos_ray.machines.values.checks import Duration

_RAY_ADVICE = {
    "num_returns": ". A call has a single response, so unpack its result: `a, b = actor.method()`"
}


class CallOptions(TypedDict, total=False):
    """The keywords documented in `Method.options`. Passing None is the same as omitting one."""

    overload: Literal["wait", "raise"] | None
    timeout_s: Duration | None
    consistency: Consistency | None
    idempotency_key: str | None
    idempotency_ttl_ms: Duration | None
    delay_ms: Duration | None


def with_keywords[F: Callable[..., Any]](declared: type) -> Callable[[F], F]:
    """Return a decorator that enforces a `TypedDict` on a method's `**options`.

    The method must take no other parameters. It then behaves as if each key of `declared` were a
    keyword parameter that defaults to None: `help` and `inspect.signature` list the keys, and any
    other keyword raises `TypeError`.
    """
    keywords = {
        name: Parameter(name, Parameter.KEYWORD_ONLY, default=None, annotation=hint)
        for name, hint in declared.__annotations__.items()
    }

    def decorate(method: F) -> F:
        @wraps(method)
        def checked(self: object, **options: object) -> object:
            for name in options:
                if name not in keywords:
                    raise TypeError(
                        f"{method.__qualname__}() got an unexpected keyword argument {name!r}. "
                        f"It takes {', '.join(keywords)}{_RAY_ADVICE.get(name, '')}"
                    )
            return method(self, **options)

        written = signature_of(method)
        shown = written.replace(parameters=[written.parameters["self"], *keywords.values()])
        checked.__signature__ = shown  # type: ignore[attr-defined]
        return cast("F", checked)

    return decorate
