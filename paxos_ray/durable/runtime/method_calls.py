"""Connects a turn to the idempotency keys of its method's calls: rule "calls once".

`calling.call_keys` creates the keys, and `machines.replica.turn_keys` applies them.
"""

from paxos_ray.client.client import Client
from paxos_ray.durable.calling.call_keys import MethodKeys
from paxos_ray.durable.calling.large_values import read_patiently
from paxos_ray.durable.context import ActorContext
from paxos_ray.durable.host.slots import Turn
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.actors.schema.retention_rows import holder_in
from paxos_ray.machines.actors.schema.turn_keys import (
    TTL_MS,
    Anchor,
    KeyOrigin,
    Stamp,
    is_turn_key,
)
from paxos_ray.machines.errors import IdempotencyConflict


def keys_of(turn: Turn, call_id: str, group: str, host: str) -> MethodKeys:
    """Create the keys for an attempt at a turn that `host` is running."""
    slot = turn.actor.slot.index
    if turn.stream is None or turn.kept_in:
        number = turn.kept_in or turn.number
        anchors = [Anchor("message", turn.message_id, group, slot, number, turn.actor.key)]
    else:
        anchors = [Anchor("call", turn.stream.caller.id, group, slot, turn.number)]
    ttl_ms = TTL_MS
    if (keyed := turn.keyed) is not None:
        if holder := holder_in(keyed.key):
            anchors.append(Anchor("step", holder))
        else:
            ttl_ms = max(ttl_ms, keyed.ttl_ms)
        if is_turn_key(keyed.key) and (stamp := Stamp.parse(keyed.digest)) is not None:
            anchors += KeyOrigin.parse(stamp.origin).anchors[-1:]  # what started the chain of calls
    may_repeat = turn.may_have_run or turn.attempts > 0 or turn.is_inherited or _is_revived(turn)
    turn.may_have_run = True
    return MethodKeys(call_id, KeyOrigin(group, host, anchors), ttl_ms, may_repeat)


def _is_revived(turn: Turn) -> bool:
    """Return whether a message may have been dead. It then has a new number, but its old ID."""
    return turn.stream is None and not turn.message_id.endswith(f"-{turn.number}")


def finish(turn: Turn, context: ActorContext, error: BaseException | None) -> None:
    """Decide what becomes of an attempt's keys, given the error that ended it, if any."""
    context._take_back()  # noqa: SLF001 - internal API
    if (keys := context._keys) is None:  # noqa: SLF001 - internal API
        return
    slot = turn.actor.slot.index
    if error is not None and (turn.keyed is not None or turn.stream is None):  # it may run again
        turn.spent = keys.renewed(slot, error)
    else:
        result = turn.keyed.key if turn.keyed is not None and is_turn_key(turn.keyed.key) else ""
        turn.spent = keys.spent(slot, turn.is_inherited, result)
    keys.close()


def check_cleanups(client: Client, group: str, turn: Turn, keys: MethodKeys) -> None:
    """Raise `IdempotencyConflict` if a rerun has skipped a call that may have been undone."""
    query = query_of(group, Store.unrepeated_cleanups, keys.made())
    if undone := read_patiently(client, query):
        keys.undone = undone
        raise IdempotencyConflict(
            f"{turn.method} was not completed: it skipped a call to {undone[0][0]!r} that an "
            "earlier attempt had made, and may have undone with a later call. The next attempt "
            "repeats all of its calls to that target: check it, and then call again or revive the "
            "message"
        )
