"""The `hosted` decorator, which configures how hosts call a class's methods and steps."""

import inspect
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, Final, NamedTuple

from paxos_ray.machines.errors import InvalidClass
from paxos_ray.machines.user_code.annotations import signature_of

Hook = Callable[[], AbstractContextManager[Any]]

_MARK: Final = "__paxos_hosted__"


class Hosting(NamedTuple):
    """The `hosted` options of a class.

    The pickle refers to this module, so a host from an earlier release rejects the class instead of
    ignoring the options.
    """

    around: Hook | None = None
    shared_loop: bool | None = None


def hosted[C: type](
    *, around: Hook | None = None, shared_loop: bool | None = None
) -> Callable[[C], C]:
    """Configure how hosts call a durable actor class's methods and steps.

    The options are part of the class's code, so a pinned run keeps them. A subclass inherits any
    options that it does not set.

    Args:
        around: A function that takes no arguments and returns a context manager. The host enters a
            new one around each method, constructor, migration and step attempt, including detached
            attempts.
        shared_loop: If True, `async` methods run in the same process-wide event loop as `async`
            steps. If False, each turn has its own loop, which is also the default behavior. A
            source deployment with public `async` methods warns until you choose.

    Returns:
        A class decorator.

    Raises:
        InvalidClass: An option is invalid, or the decorated object is not a class.

    Example:
        ```python
        import contextlib

        @contextlib.contextmanager
        def announced():
            print("for", paxos_ray.context().key)
            yield  # the method or step runs here

        @paxos_ray.hosted(around=announced, shared_loop=True)
        class Greeter:
            async def greet(self):
                return "hello"

        print(island.actors("greeters", Greeter)["ann"].greet())  # hello
        ```

    #### The `around` hook

    The hook runs in the same thread or task as the code it wraps. A plain function that returns a
    coroutine counts as two calls: one in its thread and one in the event loop. The hook sees the
    call's exception and can raise a different one, but cannot suppress it. The hook exits before
    the commit and runs again whenever the method or step does.

    Concurrent `async` steps share one thread, so keep the hook's resources in a `ContextVar`, never
    in a thread-local. SQLAlchemy's `scoped_session` is thread-local unless you pass a `scopefunc`,
    so one step's rollback would discard another step's rows.

    The hook does not wrap the workflow method itself, which is replayed. It also does not wrap a
    step that runs elsewhere, that is, a Ray task or a handle method.

    #### Event loops

    With `shared_loop=True`, methods can share clients and locks, as in a web server, but a method
    that blocks delays all the others. For that reason, a blocking call to a durable actor raises
    `NestedCall` in the shared loop. Await its `remote` instead. A task keeps running after its
    method returns, unless it holds the actor in a variable.

    With one loop per turn, keep clients in a `transient` attribute, which makes the actor keep its
    loop from one turn to the next. Using a client or lock in a loop other than its own makes the
    call raise `RuntimeError`. A message that fails this way becomes a dead letter immediately,
    because its request may already have been sent.
    """
    if shared_loop is not None and type(shared_loop) is not bool:
        raise InvalidClass(f"shared_loop must be True or False, not {shared_loop!r}")
    if around is not None:
        _check_hook(around)

    def mark(cls: C) -> C:
        if not isinstance(cls, type):
            raise InvalidClass(
                f"hosted can only mark a class, not {type(cls).__name__}. Put it directly above "
                "the class, and below @ray.remote"
            )
        inherited = hosting_of(cls)
        hosting = Hosting(
            inherited.around if around is None else around,
            inherited.shared_loop if shared_loop is None else shared_loop,
        )
        setattr(cls, _MARK, hosting)
        return cls

    return mark


def hosting_of(cls: type) -> Hosting:
    """Return a class's `hosted` options, or the defaults if it is not decorated."""
    hosting: Hosting = inspect.getattr_static(cls, _MARK, Hosting())
    return hosting


def _check_hook(hook: object) -> None:
    if isinstance(hook, AbstractContextManager) or not callable(hook):
        raise InvalidClass(
            f"around takes a function that returns a context manager, not a {type(hook).__name__}: "
            "write around=f instead of around=f()"
        )
    function = inspect.unwrap(hook)
    if inspect.isasyncgenfunction(function) or inspect.iscoroutinefunction(function):
        raise InvalidClass(
            "around cannot be async, because it also wraps synchronous methods and steps: write "
            "it with `def`, and decorate it with @contextlib.contextmanager"
        )
    if inspect.isgeneratorfunction(hook):
        raise InvalidClass("around is a generator: mark it with @contextlib.contextmanager")
    try:
        signature_of(hook).bind()
    except TypeError as error:
        raise InvalidClass(
            f"around must be callable without arguments: {error}. It can get the actor's key from "
            "paxos_ray.context()"
        ) from None
    except ValueError:
        pass  # a callable written in C has no signature
