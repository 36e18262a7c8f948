"""The annotation `TenantKey`. Hosts import it with the users' modules, so it needs no FastAPI."""

from __future__ import annotations

from contextvars import ContextVar
from typing import Annotated, Any, Final, TypeAlias


class IsTenantKey:
    """Marks a string as a key. It is a class, so that pickles and digests have only its name."""

    takes_integers: Final = ContextVar("paxos_ray integer keys", default=False)
    """True while a router validates a body in which keys may be written as numbers."""

    @classmethod
    def __get_pydantic_core_schema__(cls, source: Any, handler: Any) -> Any:
        from pydantic_core.core_schema import no_info_before_validator_function

        return no_info_before_validator_function(_as_string, handler(source))


def _as_string(value: Any) -> Any:
    return str(value) if type(value) is int and IsTenantKey.takes_integers.get() else value


TenantKey: TypeAlias = Annotated[str, IsTenantKey]
"""A string that is the key of an actor of the client's tenant, as in
`def transfer(self, to: TenantKey, amount: int)`.

An HTTP router with a `tenant` gives it the prefix that the key in the path
gets, so `"bob"` arrives as `"acme/bob"`. It removes that prefix from results, and from the models
and dataclasses that a run emits. A key without that prefix is sent unchanged, with a warning in the
log. For Python callers, type checkers, and a router without a `tenant`, this is a plain `str`.

It works in the types of parameters, results and signals: inside of models, dataclasses,
`TypedDict`s, tuples, lists, sets, the keys and values of dicts, and unions. A string that may be
either a key or another `str` counts as a key. A member of a `Literal` or an enum does not.

The prefix is added after all validation, also to defaults. So validators see the key as the client
has sent it, and a copy that they put into a field of another type has no prefix. If they or a
default put a dict in place of a list or a model, the request fails. The key must fit the router's
`key_type`, and gets the same spelling as in a path. An integer may be sent as a number, but always
comes back as a string."""
