"""Handles of Ray's actors in durable actors."""

import pickle
from pathlib import Path

import pytest

from tests.support.forked_program import run_program

pytestmark = [pytest.mark.slow, pytest.mark.ray]

PROGRAM = """
import logging, os, pickle, sys, warnings
import ray, paxos_ray
from paxos_ray import testing
from tests.support.lean_node import lean_init

warnings.simplefilter("ignore")
os.environ["RAY_worker_niceness"] = "1"  # or the workers of Model starve beside other tests
os.environ["WORKER_ORIGINS"] = "1"
seen, logged = {}, []
logging.getLogger("paxos_ray").addFilter(lambda record: logged.append(record.getMessage()))

@ray.remote(num_cpus=0)
class Model:
    def predict(self):
        return 42

class Scorer:
    def __init__(self, given):
        self.given, self.own, self.count = given, Model.remote(), 0
    def add(self):
        self.count += 1
        return self.count
    def score(self, name):
        handle = SHARED if name == "shared" else getattr(self, name)
        try:
            return ray.get(handle.predict.remote(), timeout=30)
        except paxos_ray.HandleLost:
            return "lost"

def scores(actor):
    return [actor.score(name) for name in ("own", "given", "shared")]

def renew(scorer):
    scorer.own = Model.remote()

def launch():
    with lean_init():
        ray.init(address="local", num_cpus=2, include_dashboard=False, log_to_driver=False)
    return paxos_ray.launch("scores", 1, storage=sys.argv[1])

island = launch()
SHARED, given = Model.remote(), Model.remote()
with testing.island() as local:
    local.actors("scorers", Scorer, args=(given,))[1].add()
seen["warnings"] = list(logged)
scorers = island.actors("scorers", Scorer, args=(given,), hosts=1)
seen["first"] = scorers[1].add(), scores(scorers[1])
seen["same"] = island.actors("scorers", Scorer, args=(given,)).status().version
island.shutdown()
ray.shutdown()

island = launch()
scorers = island.actors("scorers")
seen["restarted"] = scorers[1].add(timeout_s=60), scores(scorers[1]), scores(scorers[2])
SHARED, given = Model.remote(), Model.remote()
island.actors("scorers", Scorer, args=(given,))
seen["new handles"] = scores(scorers[3])
island.actors("scorers", Scorer, args=(given,), migrate=renew)
seen["migrated"] = scorers[1].add(), scores(scorers[1])
island.shutdown()
ray.shutdown()
with open(sys.argv[2], "wb") as file:
    pickle.dump(seen, file)
"""


def test_handles_of_an_earlier_cluster_raise_only_when_used(tmp_path: Path) -> None:
    ran = run_program(PROGRAM, str(tmp_path / "island"), str(tmp_path / "seen"))
    assert ran.returncode == 0, ran.stderr.decode()
    seen = pickle.loads((tmp_path / "seen").read_bytes())
    deployed, stored = seen.pop("warnings")
    assert (
        "global variables of Scorer contain a Ray actor handle" in deployed
        and "transient" in deployed
    )
    assert "actor state contains a Ray actor handle" in stored and "transient" in stored
    assert seen == {
        "first": (1, [42, 42, 42]),
        "same": 1,
        "restarted": (2, ["lost"] * 3, [42, "lost", "lost"]),
        "new handles": [42, 42, 42],
        "migrated": (3, [42, "lost", 42]),
    }
