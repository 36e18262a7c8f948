"""Tracks the session-owned resources that steps acquire and release.

A run outlives the process's session, so it cannot rely on anything that a step still holds when it
returns. This module only observes this process's calls and their responses. It never queries the
island.
"""

import threading
from functools import lru_cache, partial
from typing import Any, NamedTuple

from paxos_ray.client.client import Client
from paxos_ray.client.home import IslandId
from paxos_ray.client.response import Response
from paxos_ray.client.steps import current_step
from paxos_ray.handles.typed import DecodedResponse
from paxos_ray.machines.operations import Operation, without_key
from paxos_ray.machines.standard.base import declaration_of
from paxos_ray.machines.standard.roles import Action, Ends
from paxos_ray.system.fork_safety import module_lock


@lru_cache(maxsize=4_096)
def is_followed(method: str) -> bool:
    """Return whether the method's calls must be reported to `note_call`."""
    role = declaration_of(method).role
    return role.action is Action.REQUEST or role.holds_key or role.ends is not Ends.NOTHING


class _Object(NamedTuple):
    island: IslandId
    name: str
    kind: str


class _StepGrants:
    """The grants that one step attempt holds or is waiting for."""

    def __init__(self) -> None:
        self.numbers: set[tuple[_Object, int]] = set()
        self.requests: dict[Response[Any], _Object] = {}  # requests with unread numbers
        self.keys: dict[tuple[_Object, str], Response[Any]] = {}  # writes of ephemeral keys

    def __bool__(self) -> bool:
        return bool(self.numbers or self.requests or self.keys)

    def drop(self, object: _Object, id: Any) -> None:
        """Forget a grant number or a map key."""
        self._read_answers()
        self.numbers.discard((object, id))
        self.keys.pop((object, id), None)

    def drop_all(self, object: _Object) -> None:
        self._read_answers()
        self.numbers = {each for each in self.numbers if each[0] != object}
        self.keys = {each: put for each, put in self.keys.items() if each[0] != object}

    def kinds(self) -> list[str]:
        self._read_answers()
        keys = [each for each, put in self.keys.items() if _answer_of(put) is not None]
        return sorted({object.kind for object, _ in (*self.numbers, *keys)})

    def _read_answers(self) -> None:
        for response in [each for each in self.requests if each.done()]:
            object = self.requests.pop(response)
            _, number, *_ = _answer_of(response) or (False, None)
            if number is not None:
                self.numbers.add((object, number))


step_grants: dict[object, _StepGrants] = {}
"""The grants of running steps, keyed by step context. Usually empty."""

_lock = module_lock(globals(), "_lock", threading.RLock)


def note_call(client: Client, operation: Operation, response: Response[Any]) -> None:
    """Record that this process sent a call to a method for which `is_followed` is true."""
    _, sent_method, sent_arguments = operation
    plain = declaration_of(sent_method)  # a call with an idempotency key holds nothing
    if plain.role.holds_if is not None and plain.holds(sent_arguments):
        _mark_session(client.core, response)
    step = current_step.get()
    if step is None and not step_grants:
        return
    name, method, arguments = without_key(operation)
    object = _Object(client.island_id, name, method.partition(".")[0])
    declaration = declaration_of(method)
    role = declaration.role
    with _lock:
        if role.action is Action.REQUEST:
            if step is not None and declaration.holds(arguments):
                step_grants.setdefault(step, _StepGrants()).requests[response] = object
        elif role.holds_key and declaration.holds(arguments):
            if step is not None:
                step_grants.setdefault(step, _StepGrants()).keys[object, arguments[0]] = response
        elif role.ends is not Ends.NOTHING:
            # A thread without a context may be working for any step.
            for owner in list(step_grants) if step is None else [step]:
                _give_back(owner, object, None if role.ends is Ends.ANY else arguments[0])


def note_wait(response: Response[Any]) -> None:
    """Stop tracking a request that a handle is waiting on and will withdraw unless granted."""
    if step_grants:
        step = current_step.get()
        with _lock:
            if (grants := step_grants.get(step)) is not None:
                grants.requests.pop(_unwrap_response(response), None)
                if not grants:
                    del step_grants[step]


def note_grant(island: IslandId, name: str, kind: str, number: int) -> None:
    """Record that a wait ended with a grant from the object `name`."""
    if (step := current_step.get()) is not None:
        with _lock:
            grants = step_grants.setdefault(step, _StepGrants())
            grants.numbers.add((_Object(island, name, kind), number))


def end_step(step: object) -> list[str]:
    """Forget a step and return the kinds of objects in which it still holds something."""
    with _lock:
        grants = step_grants.pop(step, None)
        return [] if grants is None else grants.kinds()


def _mark_session(client: Client, response: Response[Any]) -> None:
    """Record that the session of this call may own a key or a place. It may not be open yet."""
    if (session := client.session) is not None:
        session.has_untracked = True
    if not response.done():
        response.when_done(partial(_mark_session, client, response))


def _give_back(step: object, object: _Object, id: Any) -> None:
    if (grants := step_grants.get(step)) is None:
        return
    if id is None:
        grants.drop_all(object)
    else:
        grants.drop(object, id)
    if not grants:
        del step_grants[step]


def _unwrap_response(response: Response[Any]) -> Response[Any]:
    return response._plain if isinstance(response, DecodedResponse) else response  # noqa: SLF001


def _answer_of(response: Response[Any]) -> Any:
    """Return a call's result, or None if the call failed or is still pending."""
    return response.result() if response.done() and response.error is None else None
