"""A program that runs with the old or the new release, and evaluates what a test writes to its
input.

python client.py ADDRESS FILE    (the address of a Ray cluster; "local" starts one)

Each line is an expression. Its value is written as a line of JSON to the file descriptor FILE. The
program only uses the API of release 0.1.0, so that it runs with both releases.
"""

import base64
import json
import logging
import os
import pickle
import runpy
import sys
import threading
from pathlib import Path

import ray

import paxos_ray

OPTIONS = {"num_cpus": 4, "include_dashboard": False}
LEAN_NODE = str(Path(__file__).parents[1] / "support" / "lean_node.py")
WINDOW = 20
PAUSE_S = 0.05
LIMIT_S = 120


class OutOfStock(Exception):
    """There are not enough pieces."""


@paxos_ray.replicated
class Inventory:
    """A user's class, whose code is sent to the citizens."""

    def __init__(self, **stock):
        self.stock = stock

    def take(self, article, number):
        """Take `number` pieces, and return how many are left. Raises `OutOfStock`, and changes
        nothing, if there are not enough."""
        self.stock[article] -= number
        if self.stock[article] < 0:
            raise OutOfStock(f"{number} {article} wanted")
        paxos_ray.context().publish(("took", number), article)
        return self.stock[article]

    @paxos_ray.query
    def left(self, article):
        """The number of pieces that are left."""
        return self.stock[article]


class Counting:
    """Increments a counter in a thread, with `WINDOW` calls at a time, and short pauses."""

    def __init__(self, counter):
        self.counter = counter
        self.values = []  # of the acknowledged increments
        self.ended = threading.Event()
        self.error = None
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        """Make increments until `stop` is called, and wait for all responses."""
        try:
            while not self.ended.is_set():
                responses = [self.counter.increment.remote(1) for _ in range(WINDOW)]
                self.values += [response.result(timeout_s=LIMIT_S) for response in responses]
                self.ended.wait(PAUSE_S)
        except Exception as error:  # noqa: BLE001 - `stop` raises it
            self.error = error

    def stop(self):
        """End the thread, and return the values of the increments. If one of them raised an error,
        it is raised here."""
        self.ended.set()
        self.thread.join()
        if self.error is not None:
            raise self.error
        return self.values


@ray.remote(num_cpus=0)
def sell(island):
    """A task that makes an increment. Ray reuses its process, which has then imported the
    package."""
    return island.counter("tasks").increment(1)


def pickled(things):
    """Pickle handles as text, for a process with the other release."""
    return base64.b85encode(pickle.dumps(things)).decode()


def unpickled(text):
    """Load the handles from a text that `pickled` has returned."""
    return pickle.loads(base64.b85decode(text))


def main():
    """Evaluate the lines of the standard input until it ends."""
    address, answers = sys.argv[1:]
    if address == "local":
        os.environ["WORKER_ORIGINS_IMPORT_PACKAGE"] = "0"
        with runpy.run_path(LEAN_NODE)["lean_init"]():
            ray.init(address, log_to_driver=False, logging_level=logging.ERROR, **OPTIONS)
    else:
        ray.init(address, log_to_driver=False, logging_level=logging.ERROR)
    known = {**globals(), "address": ray.get_runtime_context().gcs_address}
    with os.fdopen(int(answers), "w") as output:
        for line in sys.stdin:
            try:
                reply = {"value": eval(line, known)}
            except Exception as error:  # noqa: BLE001 - the test gets the error
                reply = {"error": str(error), "types": [cls.__name__ for cls in type(error).mro()]}
            print(json.dumps(reply, default=str), file=output, flush=True)


if __name__ == "__main__":
    main()
