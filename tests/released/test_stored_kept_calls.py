"""The kept calls that release 0.15 stores can be read."""

import pickle
from pathlib import Path

from paxos_ray.durable.data.protocol import Keyed, Origin, Placeholder, WireCall

STORED = (Path(__file__).parent / "kept-call-1" / "payload.pickle").read_bytes()

CALL = WireCall(
    number=7,
    key="sann",
    method="add",
    payload=pickle.dumps((("rope",), {}), 5),
    lost_hosts=0,
    keyed=Keyed("once", 60_000, b"digest"),
    origin=Origin("orders", "sbob", "turn"),
)


def test_a_kept_call() -> None:
    kept = Placeholder.unpack(STORED)
    assert kept == Placeholder("ab", 7, CALL)
    assert (kept.call.keyed.key, kept.call.origin.group) == ("once", "orders")
