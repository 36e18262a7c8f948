"""The client side of idempotency keys. See `machines.replica.idempotency` for the island side."""

from collections.abc import Callable, Mapping, Sequence
from copy import copy
from functools import cache, partial
from hashlib import sha256
from typing import TYPE_CHECKING, Any, Concatenate, Final, NamedTuple

from paxos_ray.client.response import Response
from paxos_ray.client.steps import current_step as current_step
from paxos_ray.client.steps import lenders, lent_variables
from paxos_ray.machines.actors.schema.retention_rows import holder_in, with_holder
from paxos_ray.machines.actors.schema.turn_keys import WAITS
from paxos_ray.machines.classes.call_digest import Parameters, call_digest, describe_parameters
from paxos_ray.machines.context import Context, current_context
from paxos_ray.machines.errors import InvalidArguments, format_error
from paxos_ray.machines.level import FIRST, OLDEST_SERVED, Feature
from paxos_ray.machines.operations import MAX_KEY_LENGTH, MAX_TTL_MS, Operation, with_key
from paxos_ray.machines.standard.base import declaration_of
from paxos_ray.machines.standard.roles import Action
from paxos_ray.machines.values.checks import Duration, milliseconds, text
from paxos_ray.wire.errors import InvalidArgument

if TYPE_CHECKING:
    from paxos_ray.client.client import Client

DEFAULT_TTL_MS = 3_600_000
"""How long the island stores a key by default: one hour."""

_GRANTING = Action.REQUEST, Action.RENEW
_SESSIONLESS = Action.WRITE, Action.MANAGE, Action.REVOKE


_TRIES: Final = b"try "


class AutomaticKeys:
    """Replaces `IdempotencyKey.compared` in a key that is derived from the call's arguments."""

    __slots__ = ()

    def scoped(self, key: str, prefix: str) -> str:
        """Return the key within a prefix. See `IdempotencyKey.within`."""
        return _scoped(key, prefix)

    def attach(self, key: IdempotencyKey, operation: Operation) -> Operation:
        """Attach the final key to an operation, and remember it."""
        raise NotImplementedError


class StepKeys(list[tuple[str, str]], AutomaticKeys):
    """The object name and the final key of each call that a step's attempt has made."""

    def attach(self, key: IdempotencyKey, operation: Operation) -> Operation:
        """See `AutomaticKeys`."""
        name, method, _ = operation
        self.append((name, key.key))
        digest = call_digest(method, ([], {}), (), {})
        # Digests match if they share a form, so this one affects only the callee's `call_id`.
        tries = b"%b%012d" % (_TRIES, key.tries) if key.tries else b""
        return with_key(operation, key.key, key.ttl_ms, digest + tries)


def _scoped(key: str, prefix: str) -> str:
    if len(prefix + key) <= MAX_KEY_LENGTH:
        return prefix + key
    digest = sha256((prefix + key).encode("utf-8", "surrogatepass")).hexdigest()
    return with_holder(digest, holder_in(key))


class IdempotencyKey(NamedTuple):
    """An idempotency key and its time to live, in milliseconds of log time."""

    key: str
    ttl_ms: int
    compared: Sequence[Any] | AutomaticKeys = ()
    """Values to compare instead of the arguments when a standard object's call is retried."""
    on_sent: Callable[[Response[Any] | None], None] | None = None
    """Receives the response to each call with this key, or None if the call was not sent.

    `Response.is_refused` later says whether the call definitely had no effect.
    """
    tries: int = 0
    """How many calls with this automatic key were refused. The callee's `call_id` includes it."""
    refusal: Response[Any] | None = None
    """The response that an earlier attempt received, to use instead of sending the call."""

    @staticmethod
    def tries_in(digest: bytes) -> str:
        """Return the text that stands for `tries` in a call's digest, or "" if there is none."""
        last_form = digest[-16:]
        return last_form.decode("latin-1") if last_form.startswith(_TRIES) else ""

    def __reduce__(self) -> tuple[Any, ...]:
        return IdempotencyKey, (self.key, self.ttl_ms, self.compared)

    @classmethod
    def checked(
        cls, key: str | None, ttl_ms: Duration | None, earlier: IdempotencyKey | None = None
    ) -> IdempotencyKey | None:
        """Validate the options and build a key, or return None if neither is given.

        If only one option is given, the other is taken from `earlier`. Raises `InvalidArgument`.
        """
        if earlier is not None and (key is not None or ttl_ms is not None):
            key = earlier.key if key is None else key
            ttl_ms = earlier.ttl_ms if ttl_ms is None else ttl_ms
        if key is None:
            if ttl_ms is not None:
                raise InvalidArgument("idempotency_ttl_ms needs an idempotency_key")
            return None
        key = text("idempotency_key", key)
        if len(key) > MAX_KEY_LENGTH:
            raise InvalidArgument(
                f"idempotency_key has {len(key):,} characters, and at most {MAX_KEY_LENGTH} are "
                "allowed: pass a hash of it"
            )
        ms = DEFAULT_TTL_MS if ttl_ms is None else milliseconds("idempotency_ttl_ms", ttl_ms, 1)
        if ms > MAX_TTL_MS:
            raise InvalidArgument(f"idempotency_ttl_ms must be at most a week, not {ttl_ms!r}")
        return cls(key, ms)

    def attach(
        self,
        operation: Operation,
        parameters: Parameters,
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
        level: int = FIRST,
        digest_of: Callable[..., bytes] = call_digest,
    ) -> Operation:
        """Attach this key to an operation, for an island at the given feature level.

        Retries are compared by `args` and `kwargs`. Raises `InvalidArguments`.
        """
        if isinstance(self.compared, AutomaticKeys):
            return self.compared.attach(self, operation)
        _, method, _ = operation
        try:
            digest = digest_of(method, parameters, args, kwargs, level, is_repeated_step())
        except Exception as error:
            raise InvalidArguments(
                f"{method} cannot have an idempotency key, as its arguments cannot be compared "
                f"with those of a retry: {format_error(error)}. Pass simpler values"
            ) from error
        return with_key(operation, self.key, self.ttl_ms, digest)

    def within(self, prefix: str) -> IdempotencyKey:
        """Return this key scoped to one of several handles that share an object."""
        scoped = self.compared.scoped if isinstance(self.compared, AutomaticKeys) else _scoped
        return self._replace(key=scoped(self.key, prefix))

    def comparing(self, values: Sequence[Any]) -> IdempotencyKey:
        """Return a key that compares retries by `values` instead of the call's arguments."""
        return self if isinstance(self.compared, AutomaticKeys) else self._replace(compared=values)

    def attach_to_standard(self, operation: Operation, client: Client) -> Operation:
        """Attach this key to a standard object's operation. See `attach`.

        Raises `InvalidArgument` if the operation's effect ends with the session.
        """
        name, method, arguments = operation
        if ends_with_session(method, arguments):
            raise InvalidArgument(
                f"this call of {method} of {name!r} cannot have an idempotency key: its "
                "effect belongs to this process's session, and ends with it. Call it without a "
                "key; a retry has to get its own"
            )
        if isinstance(self.compared, AutomaticKeys):
            return self.compared.attach(self, operation)
        if (level := digest_level(client)) < Feature.PORTABLE_DIGESTS:
            level = FIRST  # until then, these digests have no form for tables
        return self.attach(operation, _parameters(method), self.compared or arguments, {}, level)


def digest_level(client: Client) -> int:
    """Return the feature level for the digest of a call through this client."""
    # All citizens must compute the same digest, even when replaying an old log. A client may not
    # know the island's level yet.
    context = current_context.get()
    return context.level if type(context) is Context else max(client.level, OLDEST_SERVED)


def method_keys(client: Client) -> Any:
    """Return the `MethodKeys` for a call through this client, or None outside a method."""
    context = current_context.get()
    keys_on = getattr(type(context), "_keys_on", None)  # a query's context raises for other names
    return None if keys_on is None else keys_on(context, client)


def is_repeated_step() -> bool:
    """Return whether the caller is a step that has run before."""
    step = current_step.get()
    return step is not None and step._has_run_before  # noqa: SLF001 - see `CallingStep`


@cache
def _parameters(method: str) -> Parameters:
    """Return a standard method's parameters, given its kind-qualified name.

    A counter's parameters are unnamed.
    """
    spec = declaration_of(method).spec
    return ([], {}) if spec is None else describe_parameters(spec.signature.parameters.values())


def ends_with_session(method: str, arguments: Sequence[Any]) -> bool:
    """Return whether the call's result means that the caller's session holds something.

    Such a result would be wrong for a retry from another session.
    """
    declaration = declaration_of(method)
    return declaration.role.action in _GRANTING or declaration.holds(arguments)


def needs_session(method: str, arguments: Sequence[Any]) -> bool:
    """Return whether the call acquires or uses something that only its session can hold."""
    declaration = declaration_of(method)
    return declaration.role.action not in _SESSIONLESS or declaration.holds(arguments)


def accepts_step_key(method: str, arguments: Sequence[Any]) -> bool:
    """Return whether a call is a self-contained write, not part of a handle's wait."""
    declaration = declaration_of(method)
    return declaration.role.action is Action.WRITE and not declaration.holds(arguments)


def is_unsafe_to_repeat(method: str) -> bool:
    """Return whether repeating a write that passes `accepts_step_key` can be harmful."""
    return not declaration_of(method).role.is_repeatable


class MethodWithKey[**P, R](partial[R]):
    """A blocking method that accepts an idempotency key through `options`."""

    if TYPE_CHECKING:

        def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
            """Call the method."""

    else:

        def __call__(self, /, *args, **kwargs):
            """Call the method. Inside a method or a step, the call is given a key automatically."""
            if self.func is _call_with or kwargs.get("ephemeral"):
                return super().__call__(*args, **kwargs)
            handle = self.args[0]
            client = handle._client  # noqa: SLF001 - same package
            if lenders and (variables := lent_variables(client)) is not None:
                return variables.run(self, *args, **kwargs)
            key = None
            if (step := current_step.get()) is not None:
                key = step._key_for_call(client.island_id, (self, args, kwargs))
            # Of the others, a large map's calls get their keys further down. A queue's `call` has
            # none, because its result would stay in the queue and use up its space.
            elif self.func.__qualname__.startswith("Queue.put") and (keys := method_keys(client)):
                target = handle.offer._target  # noqa: SLF001 - same package
                key = keys.key_for(target, "put", (args, kwargs), WAITS)
            if key is None:
                return super().__call__(*args, **kwargs)
            return _call_with(self, key, *args, **kwargs)

        @property
        def send(self):
            """Raise an error that explains why this method has no `send`."""
            raise AttributeError(
                "this method is made of several calls, so it cannot be sent as a message. For a "
                "queue, use offer.send"
            )

    def options(
        self, *, idempotency_key: str | None = None, idempotency_ttl_ms: Duration | None = None
    ) -> MethodWithKey[P, R]:
        """Return this method with an idempotency key.

        See `Method.options`. Raises `InvalidArgument`.
        """
        earlier = self.args[-1] if self.func is _call_with else None
        key = IdempotencyKey.checked(idempotency_key, idempotency_ttl_ms, earlier)
        return self if key is None else MethodWithKey(_call_with, self, key)


def _call_with(method: Any, key: IdempotencyKey, /, *args: Any, **kwargs: Any) -> Any:
    while method.func is _call_with:
        method = method.args[0]
    handle = copy(method.args[0])
    handle.idempotency_key = key
    return method.func(handle, *args, **kwargs)


class takes_key[**P, R]:  # noqa: N801 - a decorator
    """Adds `options` to a handle method that consists of several calls.

    With a key, the method runs on a copy of the handle that has its `idempotency_key` attribute
    set.
    """

    def __init__(self, function: Callable[Concatenate[Any, P], R]) -> None:
        self._function = function
        self.__doc__ = function.__doc__

    # To `inspect` and `unittest.mock`, this object looks like the function itself.

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return type(self._function)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._function, name)

    def __call__(self, handle: object, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Call the function."""
        return self._function(handle, *args, **kwargs)

    def __get__(self, handle: object, owner: type) -> MethodWithKey[P, R]:
        if handle is None:
            return self._function  # type: ignore[return-value]
        method: MethodWithKey[P, R] = MethodWithKey(self._function, handle)
        vars(method).update(__name__=self.__name__, __doc__=self.__doc__, __self__=handle)
        return method
