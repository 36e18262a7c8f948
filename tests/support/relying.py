"""A program whose object runs in a separate process, for tests that kill either process.

The program calls the object once on startup and again for each line on stdin.
"""

import sys

from paxos_ray.citizen.object_process.proxy import ProcessProxy
from tests.machines.conftest import ScriptedLog
from tests.machines.shop import Shop
from tests.machines.users import Inventory


def main() -> None:
    shop = Shop(ScriptedLog())
    shop.deploy(Inventory, "a")
    deployed = shop.replica.deployed("x")
    proxy = ProcessProxy("x", deployed.snapshot())
    proxy.take_over()
    deployed.move_to(proxy)
    while True:
        sys.stdout.write(f"{shop.call('add', 'a')}\n")
        sys.stdout.flush()
        if not sys.stdin.readline():
            return


if __name__ == "__main__":
    main()
