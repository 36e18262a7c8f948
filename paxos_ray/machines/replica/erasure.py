"""Erases the actor data that is kept outside its store (see `erasure_methods`)."""

from functools import partial
from typing import Final

from paxos_ray.machines.actors.schema.erasure_rows import (
    ERASED_PER_ENTRY,
    SEARCHED_PER_ENTRY,
    ErasureCursor,
    ErasureProgress,
    aliased_key,
    key_prefixes,
)
from paxos_ray.machines.actors.schema.rows import plain_row
from paxos_ray.machines.actors.starts import is_start, unwrapped
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.replica.idempotency import IdempotencyKeys
from paxos_ray.machines.standard.base import first
from paxos_ray.machines.standard.messages import ObjectMessages

_MESSAGES: Final = "actors.post", "actors.deliver", "actors.notify_run"


def erase_outside(
    messages: ObjectMessages, keys: IdempotencyKeys, group: str, actor: str, cursor: ErasureCursor
) -> ErasureProgress:
    """Erase the next batch of an actor's data outside its store.

    Messages that have not reached the store go first, followed by the results of the actor's
    idempotency keys.
    """
    is_for_actor = partial(_is_for, group, actor)
    erased, last = messages.drop_waiting_if(
        group, is_for_actor, cursor.waiting_outside, SEARCHED_PER_ENTRY
    )
    if last is not None:
        return ErasureProgress(erased, plain_row(cursor._replace(waiting_outside=last)))
    count, last = messages.drop_dead_if(is_for_actor, cursor.dead_outside, SEARCHED_PER_ENTRY)
    erased += count
    if last is not None:
        return ErasureProgress(erased, plain_row(cursor._replace(dead_outside=last)))
    following = (
        key
        for prefix in sorted(key_prefixes(actor))
        for key in keys.listed(group, prefix, cursor.key)
    )
    found = list(first(following, ERASED_PER_ENTRY))
    erased += sum(keys.erase(group, aliased_key(key) or key) for key in found)
    if len(found) < ERASED_PER_ENTRY:
        return ErasureProgress(erased, None)
    return ErasureProgress(erased, plain_row(cursor._replace(key=found[-1])))


def _is_for(group: str, actor: str, message: Operation) -> bool:
    try:
        name, method, (key, *_) = unwrapped(message)
    except TypeError, ValueError:  # it has no arguments, or is malformed
        return False
    return name == group and key == actor and (method in _MESSAGES or is_start(message))
