"""The leader measures in slices, and writes each verdict once."""

from itertools import count

from paxos_ray.citizen.maintenance import QuotaWatch
from paxos_ray.machines.classes.deployed_object import DeployedObject
from paxos_ray.machines.operations import encode_full
from tests.machines.replica.quotas import LIMIT, Notes, call, new_shop


def new_watch() -> QuotaWatch:
    return QuotaWatch(DeployedObject.renew, count(1.0, 0.001).__next__)


def test_a_new_leader_gives_no_verdict_until_it_has_measured_all() -> None:
    shop, watch = new_shop(), new_watch()
    call(shop, "list.extend", list(range(5_000)))
    call(shop, "set_quota", LIMIT)
    assert watch.poll(shop.replica) is None and watch.waits_ms()
    verdicts = [watch.poll(shop.replica) for _ in range(200)]
    assert list(filter(None, verdicts)) == [encode_full(LIMIT, True)]
    assert any(watch.poll(shop.replica) for _ in range(500))  # the first one was lost
    shop.log.append(encode_full(LIMIT, True))
    watch.stop()
    assert not any(watch.poll(shop.replica) for _ in range(200))


def test_checkpoints_show_that_a_large_object_has_grown_or_shrunk() -> None:
    shop, watch = new_shop(), new_watch()
    call(shop, "set_quota", 500_000)
    shop.deploy(Notes)
    shop.call("add", 100_000)
    for arguments, is_full in ((("add", 500_000), True), (("clear",), False)):
        shop.call(*arguments)
        for _ in range(300):
            if verdict := watch.poll(shop.replica):
                shop.log.append(verdict)
        assert shop.replica.quota.is_full == is_full
