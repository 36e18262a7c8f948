"""A program with an object in a process of its own, for tests that kill either of the two. It calls
the object once at the start, and again for each line on stdin."""

from __future__ import annotations

import sys

from paxos_ray.citizen.object_process.proxy import ProcessProxy
from tests.machines.classes.test_deployed_object import Shop
from tests.machines.conftest import Chronicle
from tests.machines.users import Inventory


def main() -> None:
    shop = Shop(Chronicle())
    shop.deploy(Inventory, "a")
    hosted = shop.replica.deployed("x")
    apart = ProcessProxy("x", hosted.snapshot())
    apart.take_over()
    hosted.move_to(apart)
    while True:
        sys.stdout.write(f"{shop.call('add', 'a')}\n")
        sys.stdout.flush()
        if not sys.stdin.readline():
            return


if __name__ == "__main__":
    main()
