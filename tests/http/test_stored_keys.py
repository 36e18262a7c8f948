"""A request that is resent after an upgrade must find the key that the earlier release stored."""

import json
from typing import Any

from tests.released.shop import HERE


def test_requests_have_the_keys_and_digests_that_they_had(serve: Any, paxos_island: Any) -> None:
    released = json.loads((HERE / "http-keys-1" / "keys.json").read_text())
    web = serve(tenant=lambda: "x/y")
    for path, body in released["requests"].items():
        web.post(path, json=body, headers={"Idempotency-Key": "é".encode()}).raise_for_status()
    with paxos_island._server._lock:
        calls = paxos_island._server._replica._objects.keys._calls
        stored = {key: call.digest.hex() for (_, key), call in calls.items()}
    assert stored == released["keys"]
