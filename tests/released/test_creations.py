"""Stored creations keep their meaning, and earlier releases never construct such an actor."""

import pickle

import pytest

from paxos_ray import UnknownActor
from paxos_ray.machines.classes.deployed_class import PYTHON
from tests.released import groups
from tests.released.creations import DELAY_MS, FILE
from tests.released.installed import SERVED, Failed, Packages, old_and_new
from tests.support.soon import SOON_S, until

TALLY = """
class Tally:
    def __init__(self, *args, **kwargs):
        self.args = args

    def read(self):
        return self.args

    def host(self):
        return os.getpid(), sys.modules["paxos_ray"].__version__
"""


@pytest.mark.skipif(PYTHON != "3.11", reason="the group was deployed by Python 3.11")
def test_stored_creations_continue(paxos_island):
    tallies = groups.adopt(paxos_island, "tallies", pickle.loads(FILE.read_bytes()))
    paxos_island.kill_hosts()
    with pytest.raises(UnknownActor):
        tallies["later"].read()
    run = tallies.run("ann", "r")
    run.signal("go")
    assert run.result(SOON_S) == 3
    paxos_island.advance(DELAY_MS)
    strides = {key: tallies[key].read() for key in tallies}
    assert (strides, tallies.dead()) == ({"ann": 1, "sent": 2, "stepped": 3, "later": 4}, [])


@pytest.mark.slow
@pytest.mark.ray
@pytest.mark.parametrize("release", SERVED)
def test_callers_and_hosts_of_earlier_releases_construct_nothing(tmp_path, release):
    packages = Packages(tmp_path, release)
    packages.install_beside()
    with old_and_new(packages) as (old, new):
        new.ask(f"exec({TALLY!r}, globals())")
        new.ask("str(island := paxos_ray.launch('shop', 1, progress=False))")
        new.ask("str(tallies := island.actors('tallies', Tally, auto_create=False, hosts=1))")
        new.ask("str(tallies.create('ann', 2))")
        old.ask("str(tallies := paxos_ray.attach('shop').actors('tallies'))")
        with pytest.raises(Failed, match=r"create\(key") as failed:
            old.ask("tallies['bob'].read()")
        assert "UnknownActor" in failed.value.types

        packages.remove_beside()

        def has_old_host():  # Ray may have started some workers in advance
            pid, version = new.ask("tallies['ann'].host()")
            return version == release or new.ask(f"os.kill({pid}, 9)")

        until(has_old_host)
        assert old.ask("tallies['ann'].read()") == [2]
        with pytest.raises(Failed, match="ExplicitCreation"):
            new.ask("tallies['bob'].read()")
        with pytest.raises(Failed, match="its host runs an earlier") as failed:
            new.ask("tallies.create('bob', 3)")
        assert "UpgradeNeeded" in failed.value.types
        assert new.ask("list(tallies)") == ["ann"]
