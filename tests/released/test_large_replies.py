"""A large reply that an earlier release stored is found by its key, and is freed."""

import lzma
import pickle
from pathlib import Path

from paxos_ray import testing
from paxos_ray.durable.calling.large_values import content_of
from paxos_ray.handles.large_map import referenced_values
from paxos_ray.machines.classes.call_digest import large_call_digest
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.standard.map import Map
from paxos_ray.wire.large_values import REFERENCES_MAP, by_content
from tests.support.soon import until

FILE = Path(__file__).parent / "large-replies-1" / "state.pickle.xz"
LARGE = bytes(9 << 20)


def write() -> None:
    """Store a state in which a key and an unconfirmed reply share a value."""
    from unittest.mock import patch

    from paxos_ray.durable.calling.host_calls import HostCalls

    class Mirror:
        def echo(self, value):
            return value

    with testing.island() as island, patch.object(HostCalls, "_confirm", return_value=[]):
        echo = island.actors("mirrors", Mirror)["a"].echo.options(idempotency_key="once")
        with patch.object(HostCalls, "_add_confirmations"):
            echo(LARGE)
            until(lambda: [*map(len, referenced_values(island._client).values())] == [2])
            FILE.write_bytes(lzma.compress(pickle.dumps(island._server._replica.snapshot(), 5)))


def test_a_large_reply_is_found_and_freed():
    replica = Replica()
    replica.restore(pickle.loads(lzma.decompress(FILE.read_bytes())))
    keys, references = replica._objects.keys, replica.standard(REFERENCES_MAP, Map)
    (key,) = keys.listed("mirrors", "", "")
    digest, reply = keys.lookup("mirrors", key, is_full=False)
    call = "echo", (["value"], {}), (LARGE,), {}, 23, False
    assert digest == large_call_digest(*call, has_all_forms=False)
    rows, _ = references.prefix("")
    assert [*by_content((key, value) for key, value, _ in rows)] == [content_of(reply)]
    assert keys.large.size_bytes == content_of(reply).size
    keys.drop("mirrors", key)
    assert references.count() == 1
    replica.actor_stores["mirrors"].callers.retire()
    assert references.count() == 0
