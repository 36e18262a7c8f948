"""Two folders contain islands with the same name. This process embeds one and calls the other."""

import pickle
import shutil

import pytest

import paxos_ray
from paxos_ray import InvalidArgument, InvalidArguments, context, step, workflow
from paxos_ray.client import program_waits
from paxos_ray.durable.context import ActorContext
from paxos_ray.durable.runtime.program_stop import stop_of
from paxos_ray.durable.workflow_contexts.run import RunContext
from tests.remote_clients.orders import Order
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.folder_only

SENDS = {
    "object": lambda island: island.counter("sent").increment.send(),
    "actor": lambda island: island.actors("orders")["sent"].add.send(),
    "start": lambda island: island.actors("orders")["sent"].place.start(1),
    "signal": lambda island: island.actors("orders").run("sent", "a").signal("paid"),
    "cancel": lambda island: island.actors("orders").run("sent", "a").cancel(),
}


def shop_at(storage):
    return paxos_ray.attach("shop", storage=storage)


def add_at(storage, key):
    return shop_at(storage).actors("orders")[key].add()


def start_child_at(storage):
    shop_at(storage).actors("orders")["child"].place.options(in_parents_place=True).start(1)


class Branch(Order):
    def send_to(self, storage, kind):
        SENDS[kind](shop_at(storage))

    def keep(self, handle):
        self.kept = handle

    def add_to_kept(self):
        return self.kept.add()

    def forward(self, storage):
        return add_at(storage, context().key)

    @workflow
    async def forward_in_step(self, storage):
        return await step(add_at, storage, context().key)

    @workflow
    async def start_child(self, storage):
        await step(start_child_at, storage)

    @workflow
    async def send_twice(self, storage):
        outcomes = []
        for _ in range(2):
            try:
                SENDS["object"](shop_at(storage))
            except InvalidArgument:
                outcomes.append(await step(str, "rejected"))
            else:
                outcomes.append("sent")
            await context().receive("next")
        return outcomes

    @workflow
    async def send_once(self, storage):
        await step(abs, 1)
        SENDS["object"](shop_at(storage))


@paxos_ray.replicated
class Holder:
    def keep(self, handle):
        self.kept = handle


@pytest.fixture
def other(served):
    return served.folder / "state"


@pytest.fixture
def orders(embed):
    return embed(storage_sync=False).actors("orders", Branch)


def test_a_method_can_send_only_to_its_own_folder(orders, other, tmp_path):
    for kind in SENDS:
        with pytest.raises(InvalidArgument, match=f"{other}.* cannot be part of a commit"):
            orders["ann"].send_to(other, kind)
    assert list(orders) == []
    (tmp_path / "link").symlink_to(tmp_path / "state")
    orders["ann"].send_to(tmp_path / "link", "object")
    assert paxos_ray.attach("shop").counter("sent").increment() == 2


def test_a_stored_handle_keeps_its_folder(orders, other):
    theirs = shop_at(other).actors("orders")["bob"]
    theirs.add(10)
    orders["ann"].keep(theirs)
    assert orders["ann"].add_to_kept() == 11


def test_an_actor_can_call_its_namesake(orders, other):
    assert orders["cid"].forward(other) == 1
    assert orders["cid"].forward_in_step(other, timeout_s=SOON_S) == 2


def test_a_run_is_no_parent_in_the_other_folder(orders, other):
    with pytest.raises(paxos_ray.NoContext, match="no parent here"):
        orders["ann"].start_child(other, timeout_s=SOON_S)


def test_handles_are_equal_only_within_a_folder(orders, other, tmp_path):
    for storage, is_equal in ((other, False), (tmp_path / "state", True)):
        attached = shop_at(storage).actors("orders")
        assert (attached["ann"] == orders["ann"]) is is_equal
        assert (attached.run("ann", "a") in {orders.run("ann", "a")}) is is_equal


def test_a_replicated_class_rejects_the_other_folder(embed, other, tmp_path, caplog):
    holder = embed().deploy("holder", Holder)
    holder.keep(shop_at(tmp_path / "state").counter("sent"))
    assert not caplog.text
    with pytest.raises(InvalidArguments) as refusal:
        holder.keep(shop_at(other).counter("sent"))
    assert str(other) in str(refusal.value)


def test_a_rejected_workflow_stays_rejected_in_a_retry(orders, other):
    run = orders["ann"].send_once.start(other)
    for _ in range(2):
        with pytest.raises(InvalidArgument, match="cannot be part of a commit"):
            run.result(SOON_S)
        run.retry()


@pytest.mark.parametrize("first", ["sent", "rejected"])
def test_an_open_run_replays_as_it_was_recorded(embed, other, monkeypatch, first):
    island = embed(storage_sync=False)
    with monkeypatch.context() as patch:
        if first == "sent":  # as in 0.16, which compared only the names
            for cls in (ActorContext, RunContext):
                patch.setattr(cls, "_may_send_to", lambda *_: True, raising=False)
        run = island.actors("orders", Branch)["ann"].send_twice.start(other)
        until(lambda: run.status().state == "waiting")
        island.shutdown()
    run = embed(storage_sync=False).actors("orders", Branch).run("ann", run.id)
    run.signal("next")
    run.signal("next")
    assert run.result(SOON_S) == [first, "rejected"]


@pytest.mark.slow
def test_a_copy_of_the_folder_does_not_capture_pickled_handles(shop, embed, tmp_path):
    embed().shutdown()
    shutil.copytree(tmp_path / "state", tmp_path / "copy")
    shop.start_worker()
    sold = embed(storage=tmp_path / "copy").counter("sold")
    shop.attach().counter("sold").increment(10)
    assert pickle.loads(pickle.dumps(sold)).increment() == 1


@pytest.mark.parametrize("is_own", [True, False])
def test_a_stop_counts_only_the_waits_for_its_own_folder(orders, other, monkeypatch, is_own):
    monkeypatch.setattr(program_waits, "is_stopping", True)
    monkeypatch.setattr(program_waits, "_polled_until", {})
    monkeypatch.setattr(program_waits, "_POLL_EXPIRY_S", SOON_S)
    run = (orders if is_own else shop_at(other).actors("orders"))["polled"].place.start(1)
    for _ in range(2):
        run.status()
    assert program_waits.polled()
    assert bool(stop_of(orders._client).awaited_by_program()) is is_own
