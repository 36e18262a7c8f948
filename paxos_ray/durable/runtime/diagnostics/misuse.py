"""Prepares method errors for their callers, adding advice about common mistakes."""

import inspect
import sys
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, suppress
from traceback import walk_tb
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, Final

from paxos_ray.durable.calling.call_keys import errors_in_chain
from paxos_ray.durable.code.ray_handles import OWN_HANDLE_ADVICE, is_ray_handle
from paxos_ray.durable.data.protocol import encode_failure
from paxos_ray.durable.data.values import MESSAGE_BYTES
from paxos_ray.handles.sending import GENERATOR_ADVICE
from paxos_ray.machines.classes.call_shapes import is_generator
from paxos_ray.machines.errors import InvalidArguments, OperationFailed, format_error
from paxos_ray.machines.replies import Reply
from paxos_ray.machines.user_code.annotations import cached_signature
from paxos_ray.machines.user_code.reductions.common import attributes_of

_LAZY: Final = (
    *(GeneratorType, AsyncGeneratorType, CoroutineType),
    *(AbstractContextManager, AbstractAsyncContextManager),
)
_EXIT_ADVICE: Final = (
    "A durable actor cannot exit, because it shares its host with others. To delete it, call "
    "paxos_ray.context().delete() and return"
)
STEP_EXIT_ADVICE: Final = (
    "A step must return or raise. If it calls the main function of a script, catch SystemExit"
)
SAME_ANSWERS_NOTE: Final = (
    "This step has run before. A call that succeeded then was not repeated, and returned its "
    "earlier result. To wait for a change, call a query or use "
    "step.options(idempotency_keys=False)."
)
_GLOBALS_NOTE = (
    "A durable actor only has the global variables that existed when its class was deployed. Its "
    "own group is paxos_ray.context().actors, and its island paxos_ray.context().island."
)
_ATTRIBUTE_NOTE = (
    "If earlier code created this actor, it only has the attributes that code set. To add "
    "others, pass a function as migrate= to island.actors."
)
_LOOP_NOTE = (
    "Something that is bound to an event loop, such as a global client or lock, was used in "
    "another loop. Each async turn has a loop of its own, unless its class is marked with "
    "@paxos_ray.hosted(shared_loop=True). A message that fails in this way is not tried again, "
    "since its request may have been sent."
)
_FOREIGN_LOOP_TEXTS: Final = (
    "bound to a different event loop",
    "attached to a different loop",
    "Event loop is closed",
    "on an event loop other than the current one",
    "Timeout context manager should be used inside a task",  # aiohttp
)
"""The error messages for an asyncio object that is used outside its event loop.

These errors have no dedicated exception class.
"""
_PICKLING_NOTE = (
    "A step runs a copy of your code, which pickle may not find by its name. Keep the code in a "
    "module that Ray's workers can import, not in the main program, and call the step with "
    "step.options(detached=True). If that is not enough, as on a test island or for a loop of Ray "
    "Train, import the function inside the step, so that it runs from its file: "
    "`from training import train`."
)


def explain_pickling(error: BaseException) -> None:
    """Add advice to a step's error if pickling failed.

    Matches on the text, which is all that libraries such as Ray Train keep of a worker's error.
    """
    if "PicklingError" in format_error(error):
        with suppress(Exception):  # a user-defined exception may reject notes
            if _PICKLING_NOTE not in getattr(error, "__notes__", ()):
                error.add_note(_PICKLING_NOTE)


def exit_actor() -> None:
    """Raise an error in place of Ray's `exit_actor` in a host process."""
    raise OperationFailed(f"ray.actor.exit_actor() was called. {_EXIT_ADVICE}")


def explain_exit(error: BaseException, advice: str) -> BaseException:
    """Return `error`, or an explanatory error if the method tried to exit.

    A test island keeps Ray's own `exit_actor`, which raises `TypeError` there.
    """
    callers = (
        (frame.f_globals.get("__name__"), frame.f_code.co_name)
        for frame, _ in walk_tb(error.__traceback__)
    )
    if isinstance(error, SystemExit):
        return OperationFailed(f"{format_error(error)}. {advice}")
    if type(error) is TypeError and ("ray.actor", "exit_actor") in callers:
        return OperationFailed(f"ray.actor.exit_actor() was called. {advice}")
    return error


def refuse_generator(method: str, function: Callable[..., Any], result: Any) -> None:
    """Raise `OperationFailed` if a method's result contains its work, which nothing would run.

    For a decorated method, only the result reveals this, because the decorator might run the
    generator to completion.
    """
    if not isinstance(result, _LAZY):
        return
    if is_generator(inspect.unwrap(function)):
        raise OperationFailed(f"{method} {GENERATOR_ADVICE}")
    # A context manager from `contextlib` keeps its generator in an attribute.
    parts: list[Any] = [result, *attributes_of(result).values()]
    for work in parts:
        if type(work) is CoroutineType and inspect.getcoroutinestate(work) == inspect.CORO_CREATED:
            work.close()  # avoids Python's "never awaited" warning
            raise OperationFailed(
                f"{method} returned the coroutine {work.__qualname__} without awaiting it, so its "
                "body would never run: add `await`"
            )
        if _is_unstarted_generator(work):
            raise OperationFailed(
                f"{method} returned {work.__qualname__}, which {GENERATOR_ADVICE}"
            )


def _is_unstarted_generator(value: Any) -> bool:
    if type(value) is AsyncGeneratorType:
        return inspect.getasyncgenstate(value) == inspect.AGEN_CREATED
    return type(value) is GeneratorType and inspect.getgeneratorstate(value) == inspect.GEN_CREATED


def encode_raised(reply: Reply) -> bytes:
    """Encode an exception reply. An exception that is too large is sent as text only."""
    *texts, packed = reply.value
    if len(packed) > MESSAGE_BYTES:
        packed = b""
    return encode_failure(Reply(reply.status, (*texts, packed)))


def for_user(error: BaseException, actor: Any, exit_advice: str = _EXIT_ADVICE) -> BaseException:
    """Return a method's error without the internal frames leading up to the method."""
    trace = error.__traceback__
    while trace is not None:
        module = str(trace.tb_frame.f_globals.get("__name__"))
        if not module.startswith(("paxos_ray.durable.", "asyncio.")):
            break
        trace = trace.tb_next
    if type(error) is NameError:
        error.add_note(_GLOBALS_NOTE)
    if type(error) is AttributeError and actor is not None and error.obj is actor:
        error.add_note(_ATTRIBUTE_NOTE)
    if _is_from_current_actor(error):
        error.add_note(f"{OWN_HANDLE_ADVICE}.")
    if is_from_foreign_loop(error):
        with suppress(Exception):  # a user-defined exception may reject notes
            if _LOOP_NOTE not in getattr(error, "__notes__", ()):
                error.add_note(_LOOP_NOTE)
    return explain_exit(error, exit_advice).with_traceback(trace)


def _is_from_current_actor(error: BaseException) -> bool:
    """Return whether a method mistook Ray's `current_actor` for its own handle."""
    if type(error) is AttributeError and is_ray_handle(type(error.obj)):
        with suppress(Exception):  # Ray raises outside of an actor
            ray = sys.modules["ray"]
            return bool(
                ray.is_initialized() and error.obj == ray.get_runtime_context().current_actor
            )
    names = (frame.f_code.co_qualname for frame, _ in walk_tb(error.__traceback__))
    return type(error) is RuntimeError and "RuntimeContext.current_actor" in names


def is_from_foreign_loop(error: BaseException) -> bool:
    """Return whether an error or its causes report an asyncio object used in the wrong loop."""
    for each in errors_in_chain(error).values():
        text = each.args[0] if type(each) is RuntimeError and each.args else None
        if isinstance(text, str) and any(known in text for known in _FOREIGN_LOOP_TEXTS):
            return True
    return False


def check_arguments(method: Callable[..., Any], args: Any, kwargs: Any) -> None:
    """Raise `InvalidArguments` unless the method accepts these arguments."""
    try:
        cached_signature(method).bind(None, *args, **kwargs)
    except TypeError as error:
        raise InvalidArguments(f"{method.__name__}: {error}") from None
