"""How hosts call the methods and steps of a class."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, Final, NamedTuple, TypeVar

from paxos_ray.machines.errors import InvalidClass

C = TypeVar("C", bound=type)

Hook = Callable[[], AbstractContextManager[Any]]

_MARK: Final = "__paxos_hosted__"


class Hosting(NamedTuple):
    """The arguments of `hosted` for a class. Its pickle names this module, so a host of an earlier
    release refuses the class instead of ignoring them."""

    around: Hook | None = None
    shared_loop: bool | None = None


def hosted(*, around: Hook | None = None, shared_loop: bool | None = None) -> Callable[[C], C]:
    """Say how hosts call the methods and steps of a class of durable actors. The options are part
    of its code, so a pinned run keeps them. A subclass inherits those that it does not give.

    ```python
    import contextlib

    @contextlib.contextmanager
    def announced():
        print("for", paxos_ray.context().key)
        yield  # the method or the step runs here

    @paxos_ray.hosted(around=announced, shared_loop=True)
    class Greeter:
        async def greet(self):
            return "hello"

    print(island.actors("greeters", Greeter)["ann"].greet())  # hello
    ```

    `around` is a function without arguments that returns a context manager. The host enters a new
    one around each method, constructor and migration, and around each attempt at a step, also a
    detached one. It does so in the thread or task that runs the code. A plain function that
    returns a coroutine is two calls: one in its thread, and one in the event loop. The hook sees
    the exception of the call, and can raise another one, but cannot suppress it. It ends before the
    commit, and runs again whenever the method or step does.

    Concurrent `async` steps share one thread, so keep what the hook opens in a `ContextVar`, never
    in a thread-local. SQLAlchemy's `scoped_session` is thread-local unless you pass a `scopefunc`,
    and one step's rollback would discard another step's rows.

    There is no hook around a workflow's own method, which is replayed. Nor is there one around a
    step whose work is done elsewhere: a Ray task, or a method of a handle.

    With `shared_loop=True`, `async` methods run in the event loop of the `async` steps, which is
    the same for the whole process. They can then share clients and locks, as in a web server, but
    one that blocks delays all others. So a plain call of a durable actor raises `NestedCall` in
    that loop: await its `remote` instead. A task goes on after its method has returned, unless it
    has the actor in a variable. With `shared_loop=False`, each turn has a loop of its own, as it
    has by default. A deployment from source with public `async` methods warns until you choose.

    With a loop for each turn, keep a client in a `transient` attribute: the actor then keeps its
    loop from one turn to the next. If a client or a lock is used in another loop than its own, the
    call raises `RuntimeError`. A message is then dead at once, since its request may have been
    sent.

    Raises `InvalidClass`.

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
    """The options of a class, which need not be marked."""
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
            "around cannot be async, since it also surrounds plain methods and steps: write it "
            "with `def`, and mark it with @contextlib.contextmanager"
        )
    if inspect.isgeneratorfunction(hook):
        raise InvalidClass("around is a generator: mark it with @contextlib.contextmanager")
    try:
        inspect.signature(hook).bind()
    except TypeError as error:
        raise InvalidClass(
            f"around is called without arguments, but: {error}. It finds the actor's key in "
            "paxos_ray.context()"
        ) from None
    except ValueError:
        pass  # one that is written in C has no signature
