"""Citizens of all releases must treat even a commit that no host would send in the same way."""

from paxos_ray.machines.actors.schema.limit_rows import Bounds, PermitRow
from tests.machines.actors.group import KEY, SLOT, Store
from tests.machines.shop import Shop


def test_a_rate_makes_its_offer_in_time_although_the_group_has_never_had_a_run(log):
    store = Store(Shop(log)).start()
    host, epoch = store.fetch("epoch", SLOT)
    store.change("set_limits", 0, {"model": tuple(Bounds(5, 1))}, True)

    def commit(number, permits, begun):
        slots = host, [(SLOT, epoch, number)], *[[]] * 7
        store.change("commit_with_permits", slots, [], [], list(map(tuple, permits)), begun, [])

    commit(1, [PermitRow(SLOT, KEY, "id", f"ask:0:{n}", "model", n) for n in "12"], [])
    commit(2, [], ["1"])
    assert store.fetch("mail", SLOT, 0) == store.fetch("mail", SLOT, 1_000)

    store.wait(61_000)

    assert store.fetch("mail", SLOT, 0) != store.fetch("mail", SLOT, 1_000)
