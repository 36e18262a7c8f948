"""Determines what needs scrubbing in a state that predates `Feature.SCRUB`.

Release 0.15 kept no record of its erasures, so the only evidence is the stored stream history and
the IDs of erased runs.
"""

from contextlib import suppress

from paxos_ray.core.log import NOTHING
from paxos_ray.machines import Malformed
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import Batch, decode
from paxos_ray.serving.applied_log import AppliedLog
from paxos_ray.storage.scrub_record import ScrubRecord

_ERASE = f"{ActorStore.kind}.erase"


def with_earlier_release(record: ScrubRecord, log: AppliedLog, is_restart: bool) -> ScrubRecord:
    """Return `record` updated with anything an earlier release may have left behind.

    The state in `log` comes from this citizen's own files if `is_restart` is true, and from a donor
    otherwise.
    """
    replica = log.replica
    if replica.level >= Feature.SCRUB:
        return record
    erasures = (entry.position for entry in log.tail.records() if _is_erasure(entry.body))
    erased = max(erasures, default=NOTHING)
    has_actors = ActorStore.kind in replica.objects().values()
    if erased == NOTHING and not has_actors and replica.applied != NOTHING:
        return record
    record = record._replace(
        is_citizen_file_old=record.is_citizen_file_old or is_restart,
        is_state_file_old=replica.is_in_file,
    )
    if erased > record.erased:
        return record._replace(erased=erased, is_presumed=False)
    if replica.level >= Feature.ERASURE and log.tail.earliest > record.erased:
        is_presumed = record.is_presumed or record.scrubbed >= record.erased
        stores = (replica.standard(name, ActorStore) for name in replica.objects())
        if any(store is not None and store.has_erased_runs for store in stores):
            is_presumed = False
        return record._replace(erased=log.tail.earliest, is_presumed=is_presumed)
    return record


def _is_erasure(body: object) -> bool:
    if type(body) is bytes and _ERASE.encode() in body:
        with suppress(Malformed):
            batch = decode(body)
            if isinstance(batch, Batch):
                return any(method == _ERASE for _, method, _ in batch.operations)
    return False
