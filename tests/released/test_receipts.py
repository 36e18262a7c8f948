"""The receipts and placeholders that release 0.14 stores can be read."""

from paxos_ray.durable.data.protocol import BARRIER, Placeholder
from paxos_ray.machines.actors.schema.receipts import RECEIPT_NUMBER, Receipt


def test_a_receipt() -> None:
    stored = bytes.fromhex("0000000000000005 0000000000000002 0000000000000004")
    assert RECEIPT_NUMBER == 4_611_686_018_427_387_904
    assert list(filter(Receipt.unpack(stored).covers, range(1, 8))) == [1, 3, 5]


def test_a_placeholder() -> None:
    stored = bytes.fromhex("8005950e000000000000008c026162944b0786947d9486942e")
    assert (BARRIER, Placeholder.unpack(stored)) == ("<barrier>", Placeholder("ab", 7))
