"""Models of the standard objects and of the bank, for checking histories and logs."""

from tests.simulator.workloads.models.bank import NAME as BANK
from tests.simulator.workloads.models.bank import BankModel
from tests.simulator.workloads.models.barrier import BarrierModel
from tests.simulator.workloads.models.grants import GrantsModel
from tests.simulator.workloads.models.list_and_set import ListModel, SetModel
from tests.simulator.workloads.models.map import MapModel
from tests.simulator.workloads.models.model import (
    READS,
    UNKNOWN_OBJECT,
    CallContext,
    ObjectModel,
    Refusal,
    expired_keys,
)
from tests.simulator.workloads.models.queue import QueueModel
from tests.simulator.workloads.models.sequence import SequenceModel

STANDARD: dict[str, ObjectModel] = {
    "barrier": BarrierModel(),
    "election": GrantsModel("election"),
    "list": ListModel(),
    "lock": GrantsModel("lock"),
    "map": MapModel(),
    "queue": QueueModel(),
    "semaphore": GrantsModel("semaphore"),
    "sequence": SequenceModel(),
    "set": SetModel(),
}
"""The model of each kind of standard object."""

MODELS = {**STANDARD, BANK: BankModel()}
"""The models of the standard objects, and the model of the bank."""

__all__ = [
    "BANK",
    "MODELS",
    "READS",
    "STANDARD",
    "UNKNOWN_OBJECT",
    "CallContext",
    "ObjectModel",
    "Refusal",
    "expired_keys",
]
