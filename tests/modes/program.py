"""A program that is a caller: `python -m tests.modes.program KIND ISLAND ADDRESS STYLE SOCKET`."""

import sys

import paxos_ray
from tests.modes.agent import serve
from tests.modes.tallies import deploy_tallies

DRIVER, WORKER, CLIENT = "driver", "worker", "client"


def connect(kind, name, address):
    if kind == WORKER:
        island = paxos_ray.embed(name, storage=address)
        deploy_tallies(island)
        return island
    if kind == DRIVER:
        import ray

        ray.init(address=address, log_to_driver=False, logging_level="ERROR")
        return paxos_ray.attach(name)
    return paxos_ray.attach(name, address=address)


if __name__ == "__main__":
    kind, name, address, style, socket = sys.argv[1:]
    serve(connect(kind, name, address), style, socket)
