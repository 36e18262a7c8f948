"""Generates a script of calls for each declared method, and plays it on any island.

A script sets up what the method's role needs, calls the method twice, and then makes every query.
The second call often fails, for example with `NotHeld`, so errors are compared too.

    for script in scripts_of(handle_class):
        handle = open_handle(island, handle_class, script.new_name())
        script.check(play_blocking(handle, script.calls), session_of(handle))
"""

import logging
import uuid
from collections.abc import Sequence
from contextlib import contextmanager
from functools import cache
from typing import NamedTuple

import paxos_ray
from paxos_ray.machines.standard.roles import Action
from tests.modes.declarations import Method, first_with, main_write, methods_of, open_handle
from tests.modes.styles import Blocking

_USES_A_GRANT = {Action.USE, Action.RENEW, Action.RELEASE, Action.REVOKE}
_MAX_REQUESTS = 8
_SESSION = "the caller's session"


class NumberFrom(NamedTuple):
    """Stands for the number in the latest result of a method: a token, a ticket or an ID."""

    method: str


class Call(NamedTuple):
    method: str
    arguments: tuple = ()
    keywords: tuple = ()


class Raised(NamedTuple):
    error: type


class Script(NamedTuple):
    """The calls for one method, and their results on a test island."""

    handle_class: type
    method: Method
    setup: list
    trials: list
    expected: Sequence = ()

    @property
    def calls(self):
        return [*self.setup, *self.trials, *queries_of(self.handle_class)]

    @property
    def leaves_holding(self):
        """Whether the method's first call leaves something that belongs to the session."""
        holds_if = self.method.role.holds_if
        arguments = dict(zip(self.method.required, self.trials[0].arguments, strict=False))
        return holds_if is not None and holds_if(arguments)

    def new_name(self):
        return f"{self.method}-{uuid.uuid4().hex[:8]}"

    def check(self, results, session):
        """Compare the results of `calls` in a session with those on a test island."""
        expected = _replacing(self.expected, _SESSION, session)
        for call, result, wanted in zip(self.calls, results, expected, strict=True):
            assert result == wanted, f"for {self.method}, {call} gave {result!r}, not {wanted!r}"


_TAKE_AND_BURY = [Call("ask"), Call("bury", (NumberFrom("ask"),))]
_WRITTEN_SETUPS = {
    "queue.revive": (_TAKE_AND_BURY, ()),
    "queue.drop": (_TAKE_AND_BURY, ()),
    "queue.collect": ([Call("request", ("question",))], (NumberFrom("request"), True)),
    "rate_limiter.resume": ([Call("pause", (3600,))], ()),
    "barrier.lift": ([Call("hold")], ()),
}
"""The extra calls and the arguments for methods that need more than their role implies."""


@cache
def scripts_of(handle_class):
    """Return a script for each change that a handle exposes. Test islands must know its machine."""
    changes = [method for method in methods_of(handle_class) if method.role is not None]
    return [_with_results(_script(handle_class, method)) for method in changes]


def queries_of(handle_class):
    queries = [method for method in methods_of(handle_class) if method.role is None]
    return [Call(query.name, query.arguments(0)) for query in queries]


def configuration_of(handle_class):
    """Return the call that gives an object its size, if it has one."""
    methods = [method for method in methods_of(handle_class) if method.name == "configure"]
    return [Call(method.name, method.arguments(4)) for method in methods]


def _script(handle_class, method):
    setup = [] if method.name == "configure" else configuration_of(handle_class)
    if (write := main_write(handle_class)) is not None:
        setup += [Call(write.name, write.arguments(number)) for number in range(2)]
    arguments = [method.arguments(0), method.arguments(2)]
    request = first_with(handle_class, Action.REQUEST)
    if str(method) in _WRITTEN_SETUPS:
        calls, written = _WRITTEN_SETUPS[str(method)]
        setup, arguments = setup + calls, [written, written]
    elif request is not None and method.action in {*_USES_A_GRANT, Action.END_WAIT}:
        setup = _requesting(handle_class, setup, request, method.action in _USES_A_GRANT)
        arguments = [(NumberFrom(request.name), *each[1:]) for each in arguments]
    return Script(handle_class, method, setup, [Call(method.name, each) for each in arguments])


def _requesting(handle_class, setup, request, is_granted):
    """Add requests to `setup` until the last one is granted, or until it has to wait."""
    for number in range(_MAX_REQUESTS):
        setup = [
            *setup,
            Call(request.name, request.arguments(number), tuple(request.flags().items())),
        ]
        if reference(handle_class, setup)[-1][0] == is_granted:
            return setup
    wanted = "is granted" if is_granted else "waits"
    raise AssertionError(f"no call of {request} {wanted}: add to _WRITTEN_SETUPS in {__file__}")


def _with_results(script):
    expected = reference(script.handle_class, script.calls)
    for call, result in zip([*script.setup, script.trials[0]], expected, strict=False):
        assert not isinstance(result, Raised), (
            f"the script for {script.method} fails at {call} with {result.error.__name__}: add the "
            f"calls that the method needs to _WRITTEN_SETUPS in {__file__}"
        )
    return script._replace(expected=expected)


def reference(handle_class, calls):
    """Return the results of making each call once on a new test island."""
    from paxos_ray import testing  # callers import this module, and do not need it

    with _without_lost_grants(), testing.island("reference") as island:
        handle = open_handle(island, handle_class, "object")
        results = play_blocking(handle, calls)
        return _replacing(results, session_of(handle), _SESSION)


@contextmanager
def _without_lost_grants():
    """Hide the warnings that a test island logs for what the scripts leave held."""

    def is_shown(record):
        return record.module != "grants"

    logging.getLogger("paxos_ray").addFilter(is_shown)
    try:
        yield
    finally:
        logging.getLogger("paxos_ray").removeFilter(is_shown)


def play_blocking(handle, calls):
    return Blocking().run(play(Blocking(), handle, calls))


async def play(style, handle, calls):
    """Make the calls, and return their results."""
    results, latest = [], {}
    for name, arguments, keywords in calls:
        arguments = [_resolve(argument, latest) for argument in arguments]
        try:
            latest[name] = await style.call(getattr(handle, name), *arguments, **dict(keywords))
        except paxos_ray.MachineError as error:
            latest[name] = Raised(type(error))
        if name == "pauses":  # their ends depend on the clock
            latest[name] = [key for key, _ in latest[name]]
        results.append(latest[name])
    return results


def session_of(handle):
    """Return the name of the handle's session, as it appears in results."""
    return tuple(handle._client.session.name)


def _resolve(argument, latest):
    if not isinstance(argument, NumberFrom):
        return argument
    result = latest[argument.method]
    return result[1] if isinstance(result, tuple) else result


def _replacing(value, old, new):
    if repr(value) == repr(old):  # `(True, 2)` equals the session `(1, 2)`
        return new
    if type(value) in (list, tuple):
        return type(value)(_replacing(part, old, new) for part in value)
    return value
