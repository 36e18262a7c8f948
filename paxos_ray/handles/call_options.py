"""Declares the options of a method of a handle, as in `stock.get.options(consistency="session")`.

Several classes have a method `options`, and those of durable actors take more than others. So that
no list of keywords is written twice, each is a `TypedDict`, and a method takes it as
`**options: Unpack[CallOptions]`. Type checkers and editors understand that form. Python does not
enforce it, so `with_keywords` does.

`durable.calling.method_options` adds the options of durable actors.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from inspect import Parameter, signature
from typing import Any, Literal, TypedDict, TypeVar, cast

from paxos_ray.client.reads.read_batches import Consistency
from paxos_ray.machines.values.checks import Duration

F = TypeVar("F", bound=Callable[..., Any])


class CallOptions(TypedDict, total=False):
    """The keywords of `Method.options`, which explains them. None is the same as not given."""

    overload: Literal["wait", "raise"] | None
    timeout_s: Duration | None
    consistency: Consistency | None
    idempotency_key: str | None
    idempotency_ttl_ms: Duration | None
    delay_ms: Duration | None


def with_keywords(declared: type) -> Callable[[F], F]:
    """A decorator for a method that takes only `**options`. The method then behaves as if each key
    of the `TypedDict` called `declared` were a keyword parameter with the default None: `help` and
    `inspect.signature` list them, and any other keyword raises `TypeError`."""
    # Annotations are not evaluated in this package, so a `TypedDict` has them as `ForwardRef`s.
    keywords = {
        name: Parameter(name, Parameter.KEYWORD_ONLY, default=None, annotation=hint.__forward_arg__)
        for name, hint in declared.__annotations__.items()
    }

    def decorate(method: F) -> F:
        @wraps(method)
        def checked(self: object, **options: object) -> object:
            for name in options:
                if name not in keywords:
                    raise TypeError(
                        f"{method.__qualname__}() got an unexpected keyword argument {name!r}. "
                        f"It takes {', '.join(keywords)}"
                    )
            return method(self, **options)

        written = signature(method)
        shown = written.replace(parameters=[written.parameters["self"], *keywords.values()])
        checked.__signature__ = shown  # type: ignore[attr-defined]
        return cast("F", checked)

    return decorate
