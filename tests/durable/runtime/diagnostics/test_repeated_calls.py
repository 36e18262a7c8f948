"""The warnings about calls without keys in methods and steps that run again."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from paxos_ray import context, step, workflow
from paxos_ray.client.steps import repeats
from tests.durable import outside
from tests.support.soon import SOON_S, until


def change(how):
    island = context().island
    paid = island.counter("paid")
    if how == "call":
        paid.increment(1)
    elif how in ("thread", "stray"):
        if how == "stray":  # like a handle from an argument or an attribute
            paid = context()._group.island.counter("paid")
        with ThreadPoolExecutor() as pool:
            pool.submit(paid.increment, 1).result()
    elif how == "key":
        paid.increment.options(idempotency_key=context().call_id)(1)
    elif how == "send":
        paid.increment.send(1)
    elif how == "harmless":
        island.map("seen").put("a", 1)
        paid.value()
        with island.lock("till"):
            pass


def change_and_fail_once(how):
    change(how)
    if context().attempt == 1:
        raise ValueError("once")


class Shop:
    def touch(self):
        pass

    def fail_once(self, how):
        change_and_fail_once(how)

    def hold(self, how):
        from tests.durable import outside

        change(how)
        outside.hold("method")

    @workflow
    async def work(self, how, **options):
        await step.options(attempts=2, pause_s=0, **options)(change_and_fail_once, how)


@pytest.fixture
def shop(island):
    yield island.actors("shops", Shop, hosts=1)["a"]
    until(lambda: all(each.client.closed for each in repeats.copy().values()))


def warnings(caplog):
    return [text for text in caplog.messages if "applied twice" in text]


@pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")
@pytest.mark.parametrize("how", ["call", "thread", "stray", "key", "send", "harmless"])
def test_a_message_that_is_tried_again_warns_once_of_a_call_without_a_key(
    island, shop, caplog, how
):
    shop.fail_once.send(how)
    shop.fail_once.send(how)
    island.advance(10_000)
    assert len(warnings(caplog)) == (how == "stray")
    assert all("fail_once" in text for text in warnings(caplog))


@pytest.mark.parametrize("is_message", [False, True])
def test_a_method_that_runs_again_after_a_crash_warns(island, shop, caplog, is_message):
    (shop.hold.send if is_message else shop.hold.remote)("stray")
    outside.wait("method")
    assert not warnings(caplog)
    island.kill_hosts()
    outside.release("method")
    shop.touch()
    (warning,) = warnings(caplog)
    assert "hold is running again, a thread without a context calls paid.increment" in warning
    caplog.clear()
    shop.hold.send("stray")
    shop.hold("stray")
    assert not warnings(caplog)


@pytest.mark.parametrize("detached", [False, True])
def test_a_step_that_runs_again_warns_of_a_thread_without_its_context(shop, caplog, detached):
    shop.work.start("stray", detached=detached).result(SOON_S)
    (warning,) = warnings(caplog)
    assert (
        "while the step change_and_fail_once is running again, a thread without a context"
        in warning
    )


@pytest.mark.parametrize(
    ("how", "keys"), [("call", True), ("call", False), ("thread", True), ("stray", False)]
)
def test_a_step_with_keys_or_that_declines_them_gets_no_warning(shop, caplog, how, keys):
    shop.work.start(how, idempotency_keys=keys).result(SOON_S)
    assert not warnings(caplog)
