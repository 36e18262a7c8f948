"""A message that is revived after an upgrade must find the keys of its earlier attempts."""

import json
from decimal import Decimal
from pathlib import Path, PurePosixPath

from paxos_ray.durable.calling.call_keys import MethodKeys
from paxos_ray.machines.actors.schema import turn_keys
from paxos_ray.machines.actors.schema.turn_keys import Anchor, KeyOrigin, Stamp

RECORDED = Path(__file__).parent / "turn-keys-1" / "keys.json"

ORIGIN = KeyOrigin("orders", "a1-2", [Anchor("message", "a1-7-3", "orders", 7, 3, "sann")])
STAMP = Stamp(b"s" * 16, turn_keys.IS_CLEANUP | turn_keys.HAS_FAILED, 5, b"attempt!", ORIGIN.pack())
CALLS = [
    ((100,), {}),
    ((100,), {}),
    (("é", 1.5, None), {"rows": [{"b": 1, "a": (2,)}]}),
    ((Decimal("1.10"), PurePosixPath("a/b"), b"bytes", {1, 2}), {}),
    (({(1, 2): "a key that JSON lacks"},), {}),
]


def written():
    keys = MethodKeys("c" * 32, ORIGIN, turn_keys.TTL_MS, may_repeat=False)
    made = [keys.key_for("sann accounts", "deposit", call) for call in CALLS]
    return {"keys": [each.key for each in made], "stamp": STAMP.pack().hex()}


def test_the_same_calls_have_the_same_keys():
    assert written()["keys"] == json.loads(RECORDED.read_text())["keys"]


def test_a_stored_stamp_is_read():
    stamp = Stamp.parse(bytes.fromhex(json.loads(RECORDED.read_text())["stamp"]))
    assert (stamp, KeyOrigin.parse(stamp.origin)) == (STAMP, ORIGIN)
