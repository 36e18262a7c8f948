"""The requests that `ActorStore.fetch` serves. Only the type checker imports this module."""

from typing import Literal

from paxos_ray.machines.actors.schema.item_rows import PageRequest
from paxos_ray.machines.actors.schema.rows import Plain

type FetchRequest = (
    tuple[Literal["state", "state and failure"], str]  # key
    | tuple[Literal["journal and version"], str, int, str, int]  # key, epoch, run ID, first entry
    | tuple[Literal["start"], str, int, str]  # key, epoch, run ID
    | tuple[Literal["state and failure"], str, Literal[True]]  # also looks for a waiting creation
    | tuple[Literal["start"], str, int, str, Literal[True]]  # likewise
    | tuple[Literal["items"], str, int, Plain[PageRequest]]  # key, epoch, page
    | tuple[Literal["survivors"], str, int, int]  # key, epoch, the bytes to move
    | tuple[Literal["epoch", "outdated"], int]  # slot
    | tuple[Literal["start hints"]]
    | tuple[Literal["replies"], str, int, int]  # caller, slot, the number to read after
    | tuple[Literal["mail"], int, int]  # slot, the number to read after
    | tuple[Literal["result or quota"], str]  # idempotency key
    | tuple[Literal["turn key"], str, bytes]  # turn key, stamp
    | tuple[Literal["view"], str]  # host
)
