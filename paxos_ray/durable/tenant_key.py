"""The `TenantKey` annotation. Hosts import it with user modules, so it must not need FastAPI."""

from contextvars import ContextVar
from typing import Annotated, Any, Final


class IsTenantKey:
    """Marks a string as a key. Using a class means pickles and digests contain only its name."""

    takes_integers: Final = ContextVar("paxos_ray integer keys", default=False)
    """True while a router validates a body in which keys may be written as numbers."""

    @classmethod
    def __get_pydantic_core_schema__(cls, source: Any, handler: Any) -> Any:
        from pydantic_core.core_schema import no_info_before_validator_function

        return no_info_before_validator_function(_as_string, handler(source))


def _as_string(value: Any) -> Any:
    return str(value) if type(value) is int and IsTenantKey.takes_integers.get() else value


TenantKey = Annotated[str, IsTenantKey]
"""An annotation for a string that is an actor key within the client's tenant.

Use it as in `def transfer(self, to: TenantKey, amount: int)`. An HTTP router with a `tenant` adds
the same prefix to the value as to the key in the path, so `"bob"` arrives as `"acme/bob"`. The
router strips that prefix from results, and from the models and dataclasses that a run emits. A
value that contains another tenant's key is not sent: the client gets a `NotJson` error or an
`unreadable` event instead. For Python callers, type checkers and routers without a `tenant`, this
is a plain `str`.

#### Supported types

The annotation works in parameter, result and signal types, including inside models, dataclasses,
`TypedDict`s, tuples, lists, sets, dict keys and values, and unions. A string that could be either a
key or an ordinary `str` is treated as a key. A member of a `Literal` or an enum is not.

#### Validation

The prefix is added after all validation, and it is added to defaults too. Validators therefore see
the key as the client sent it, and if they copy it to a field of another type, the copy has no
prefix. The request fails if a validator or default substitutes a dict for a list or a model.

The key must match the router's `key_type` and is normalized the same way as in a path. An integer
may be sent as a number, but is always returned as a string.
"""
