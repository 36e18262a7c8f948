"""Tests without Ray.

* `island()` returns an island in this process, for tests of programs that use islands.
* `twice(Inventory, …)` returns an object with the methods of a deployed one, for tests of
  replicated classes. Each call is made on two copies. If it could make replicas differ, the test
  fails at that call.
"""

import paxos_ray.system  # noqa: F401 - raises a clear error on Windows
from paxos_ray.client.ready_response import Answer
from paxos_ray.testing.determinism.handle import Twice, TwiceMethod, twice, upgrade
from paxos_ray.testing.errors import CopyLost, Diverged, NotCheckedFirst, UnheardError
from paxos_ray.testing.local.island import LocalIsland, island

__all__ = [
    "Answer",
    "CopyLost",
    "Diverged",
    "LocalIsland",
    "NotCheckedFirst",
    "Twice",
    "TwiceMethod",
    "UnheardError",
    "island",
    "twice",
    "upgrade",
]
