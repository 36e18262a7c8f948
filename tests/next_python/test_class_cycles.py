"""Classes that refer to their subclasses, or mention `super` outside a class, change Python."""

import os
import subprocess
import sys

import pytest

from tests.released.installed import ROOT
from tests.support.logged_errors import python_path

pytestmark = pytest.mark.slow

SCRIPT = """
import sys
from dataclasses import dataclass, field

import paxos_ray

@dataclass
class Payment:
    cents: int
    def __post_init__(self):
        self.cents = abs(self.cents)
    def refund(self):
        return Refund(-self.cents)

@dataclass
class Refund(Payment):
    reason: str = ""

@dataclass
class Node:
    children: list = field(default_factory=lambda: [Leaf([])])

@dataclass
class Leaf(Node):
    value: int = 0

def size(self):
    return super(Names, self).__len__()

class Names(list):
    size = size

class Shop:
    def run(self):
        return Payment(5).refund().cents, repr(Node()), Names("a").size()

island = paxos_ray.embed("shop", storage="state", storage_sync=False)
shops = island.actors("shops", Shop) if sys.argv[1] == "deploy" else island.actors("shops")
print(*shops["a"].run.remote().result(60))
island.shutdown()
"""


def test_the_stored_class_gives_the_same_results(tmp_path, next_python):
    (tmp_path / "shop.py").write_text(SCRIPT)
    environment = {**os.environ, "PYTHONPATH": python_path(ROOT)}
    for python, phase in ((sys.executable, "deploy"), (next_python, "use")):
        printed = subprocess.check_output(
            [python, "shop.py", phase], cwd=tmp_path, env=environment, text=True
        )
        assert printed == "5 Node(children=[Leaf(children=[], value=0)]) 1\n"
