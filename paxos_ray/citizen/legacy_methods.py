"""Everything that a citizen has only for other releases, which meet it during an upgrade.

**Names in pickles.** Ray pickles the class of an actor in the process that launches it. That pickle
names each method, private ones too, and the actor's process and all programs that look the actor up
load it. So:

- This release must have every name in the pickles of earlier ones. Their private methods are never
  called, so stubs are enough.
- The pickle of this release may name only methods that release 0.3.0 has in `CitizenActor`. So that
  class gets no new private methods, and newer public ones are pickled with their code.

**Chained rounds.** Up to release 0.2.0, a coordinator chained the calls of a round: Ray gave the
result of `give` to `receive`, and that of `receive` to `settle`.
"""

# `give` and `settle` are methods of `Citizen`, kept apart because this release never calls them.
# ruff: noqa: SLF001

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from paxos_ray.citizen.citizen import Citizen, bundle_of
from paxos_ray.citizen.endpoints import CitizenEndpoints
from paxos_ray.citizen.pending_calls import seal_turn
from paxos_ray.wire.codec import seal, set_reply_version, unseal, version_of
from paxos_ray.wire.errors import NotAdmitted
from paxos_ray.wire.fields import from_fields
from paxos_ray.wire.messages import PulseRequest
from paxos_ray.wire.signing import Credentials

# -- names in pickles -------------------------------------------------------------------------

_FORMER_CITIZEN_METHODS = """
_answer _applied_since _apply _archived _archives _ask _begin_archive _begin_copy _bundle
_checkpoint _conclude _counting _end _follow _following _found _gone _handed_over _input _keep
_keep_snapshot _keep_values _listed _load _mentioned _next _on_disk _open_disk _perform _portrait
_read _read_state _restart _resume _save_in_time _settle _stateful _store_inherited _take_calls
_take_deaths _take_over _take_replies _tell_stored _tick _try_checkpoint _turn _upon _wakeup_ms
"""
_FORMER_ACTOR_METHODS = "_receive_by_line _reply _sign _turn_by_line _verified"
_METHODS_AFTER_0_3 = ("checkpoint_objects", "finish_restore", "pause_writes")


class FormerCitizen(CitizenEndpoints):
    """Stands for `Citizen` and its base classes in pickles of releases up to 0.5.0, see
    `released_names`. Those call its public methods with the actor as `self`."""


def add_methods(actor: type[CitizenEndpoints]) -> None:
    """Give the actor's class the methods that only earlier releases use."""
    _add_stubs(actor, _FORMER_ACTOR_METHODS)
    # `probe` is the only inherited method without a wrapper. Its name must be the actor's, too.
    methods: dict[str, Any] = {"give": _signed_give, "settle": _signed_settle, "probe": actor.probe}
    for name, method in methods.items():
        method.__name__ = name
        setattr(actor, name, method)


def pickle_new_methods_by_value(actor: type[CitizenEndpoints]) -> None:
    """Have the methods that release 0.3.0 lacks pickled with their code: cloudpickle does so with
    functions that it does not find by their name."""
    for name in _METHODS_AFTER_0_3:
        getattr(actor, name).__qualname__ = name


def _add_stubs(cls: type, names: str) -> None:
    for name in names.split():
        setattr(cls, name, _stub(name))


def _stub(name: str) -> Callable[[object], None]:
    def stub(self: object) -> None:
        raise NotImplementedError(f"{name} is a method of an earlier release")

    stub.__name__ = name
    return stub


_add_stubs(FormerCitizen, _FORMER_CITIZEN_METHODS)


# -- chained rounds ---------------------------------------------------------------------------


def give(citizen: Citizen, round: bytes) -> bytes | list[bytes | None] | None:
    """Take the calls in the sealed `PulseRequest`, and return the sealed requests of the next
    pulse, one for each recipient that the coordinator expects.

    If the next pulse has other recipients, or there is none, all are None. Then `settle` returns
    the pulse."""
    version = version_of(round)
    owner, key, calls, expected, _ = from_fields(PulseRequest, unseal(round))
    sealed: list[bytes | None] = [None] * max(1, len(expected))
    with citizen._lock:
        citizen._now = citizen._clock.now()
        citizen._input(owner, calls)
        pulse = citizen._legislator.outbox()
        citizen._apply()
        if pulse is not None:
            requests = dict(pulse.envelopes)
            citizen._pulses.add(key, pulse, citizen._now, owner)
            if tuple(requests) == expected:
                sealed = [seal(request, version=version) for request in requests.values()]
        return sealed if len(sealed) > 1 else sealed[0]


def settle(citizen: Citizen, round: bytes, *replies: bytes | None) -> bytes:
    """Process all replies to the pulse of that round, in the order of its requests. Returns a
    sealed `TurnResult`. It has the next pulse only if that is urgent; others can wait for more
    calls."""
    set_reply_version(version_of(round))
    owner, key, _, _, known = from_fields(PulseRequest, unseal(round))
    pulse = citizen._pulses.get(key)
    if pulse is not None and len(replies) == len(pulse.envelopes) and any(replies):
        recipients = [envelope.to for envelope in pulse.envelopes]
        by_recipient = dict(zip(recipients, replies, strict=True))
        return seal_turn(citizen.take_replies(owner, key, known, by_recipient))
    with citizen._lock:
        citizen._now = citizen._clock.now()
        bundle = None if pulse is None else bundle_of(key, pulse)
        return seal_turn(citizen._turn_result(owner, known, bundle))


def _signed_give(self: CitizenEndpoints, round: bytes | None = None, *_: object) -> Any:
    """`give`, with each request signed for the `receive` of its recipient."""
    credentials = self.citizen.state.credentials
    sealed_round: Any = credentials.verify("give>", round)
    requests = give(self.citizen, sealed_round)

    def sign(request: bytes | None) -> bytes | None:
        return None if request is None else credentials.sign("receive>", request)

    return list(map(sign, requests)) if isinstance(requests, list) else sign(requests)


def _signed_settle(
    self: CitizenEndpoints, round: bytes | None = None, *replies: bytes | None
) -> bytes:
    """`settle`, with the replies as `receive` has signed them."""
    credentials = self.citizen.state.credentials
    sealed_round: Any = credentials.verify("settle>", round)
    verified = [_verify_reply(credentials, reply) for reply in replies]
    return credentials.sign("settle<", settle(self.citizen, sealed_round, *verified))


def _verify_reply(credentials: Credentials, signed: bytes | None) -> Any:
    """A reply with a wrong signature counts as lost."""
    try:
        return None if signed is None else credentials.verify("receive<", signed)
    except NotAdmitted:
        return None
