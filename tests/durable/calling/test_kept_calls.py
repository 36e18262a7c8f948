"""No message runs without the calls that it has passed, whatever becomes of their caller."""

import pickle
from concurrent.futures import ThreadPoolExecutor

import pytest

import paxos_ray
from paxos_ray.durable.calling import large_values, pending_calls
from paxos_ray.durable.data.protocol import Placeholder, WireCall
from paxos_ray.durable.host.placeholders import Placeholders
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.support.soon import SOON_S, until

pytestmark = ignores_unheard_errors

KEY = "b"  # its slot moves when the group grows to four hosts
ARTICLES = list(range(10))
LOST = "may have been lost"


class Cart:
    def __init__(self):
        self.articles = []

    def add(self, article):
        if article == "refused":
            raise ValueError(article)
        self.articles.append(article)

    def hang(self):
        from tests.durable import outside

        outside.notes.append("began")
        outside.wait("the end of the test")

    @paxos_ray.query
    def read(self):
        return self.articles

    @paxos_ray.workflow
    async def approve(self, ballast=b""):
        await paxos_ray.context().receive("go")
        self.articles.append("approved")

    @paxos_ray.workflow
    async def checkout(self, waits=False):
        if waits:
            await paxos_ray.context().receive("pay")
        return self.articles[1:]


class NewCart(Cart):
    def clear(self):
        self.articles = []


@pytest.fixture
def carts(island):
    return island.actors("carts", Cart, hosts=1, max_waiting=100)


@pytest.fixture
def approval(carts):
    run = carts[KEY].approve.start()
    reaches(run, "waiting")
    return run


@pytest.fixture
def program(island, approval):
    return island.another_client()


@pytest.fixture
def cart(program):
    return program.actors("carts")[KEY]


def fill(cart, articles=ARTICLES):
    for article in articles:
        cart.add.remote(article)


def end(program, carts):
    """Stop a program once the host has stored what it knows of the program's calls."""
    program.actors("carts")[KEY].read()
    carts.cancel("no actor")
    program.end_session()
    program.actors("carts")[KEY].read()


def result_of(run, carts):
    return carts.run(KEY, run.id).result(SOON_S)


def act_as_caller_of_release_0_14(monkeypatch):
    monkeypatch.setattr(pending_calls, "kept_calls", lambda *_: {})


def release(island):
    island.actors("carts", NewCart, hosts=1, max_waiting=100)


def kill(island):
    island.kill_hosts()


def scale(island):
    island.actors("carts").scale(4)
    island.advance(0)


def release_and_kill(island):
    release(island)
    island.actors("carts")[KEY].read()
    kill(island)


@pytest.mark.parametrize("event", [release, kill, scale, release_and_kill])
def test_calls_outlast_their_program_and_their_host(island, carts, approval, program, cart, event):
    fill(cart)
    checkout = cart.checkout.start()
    end(program, carts)
    event(island)
    approval.signal("go")
    assert result_of(checkout, carts) == ARTICLES
    until(lambda: not carts.waiting())


def test_calls_and_messages_of_several_threads_keep_their_order(
    island, carts, approval, program, cart
):
    def time_out(article):
        with pytest.raises(paxos_ray.TimedOut):
            cart.add(article, timeout_s=0.01)

    keyed = cart.add.options(idempotency_key="once").remote
    ways = [time_out, cart.add.send, keyed, cart.add.remote, cart.add.send]
    for article, way in enumerate(ways):
        with ThreadPoolExecutor() as pool:
            pool.submit(way, article).result()
    keyed(2)
    cart.add.remote("refused")
    cart.read.remote()
    checkout = cart.checkout.start()
    end(program, carts)
    kill(island)
    approval.signal("go")
    assert result_of(checkout, carts) == [0, 1, 2, 3, 4]
    until(lambda: not carts.waiting())
    assert not carts.dead()


def test_a_kept_call_that_was_applied_is_not_applied_again(island, carts, approval, program, cart):
    cart.add.remote(0)
    cart.approve.remote()
    cart.add.remote(1)
    checkout = cart.checkout.start()
    end(program, carts)
    approval.signal("go")
    until(lambda: 0 in carts[KEY].read() and carts.runs(method="approve", state="waiting"))
    (second,) = carts.runs(method="approve", state="waiting")
    kill(island)
    carts.run(KEY, second.id).signal("go")
    assert result_of(checkout, carts) == [0, "approved", 1]


def test_a_kept_call_that_no_host_has_confirmed_is_not_applied(island, carts, approval):
    """It may have completed, and nothing shows that when its caller has exited."""
    call = WireCall(1, f"s{KEY}", "add", pickle.dumps(((0,), {}), 5), 0, None, None)
    kept = pending_calls.posting("carts", call.key, Placeholder("an ended caller", 1, call))
    island._client.write(kept.change).result(SOON_S)
    approval.signal("go")
    until(lambda: not carts.waiting())
    assert carts[KEY].read() == ["approved"]


def test_a_kept_call_during_which_hosts_keep_dying_is_given_up(
    island, carts, approval, program, cart
):
    cart.hang.remote()
    cart.add.remote(0)
    checkout = cart.checkout.start()
    end(program, carts)
    approval.signal("go")
    for starts in range(1, 5):
        until(lambda starts=starts: len(outside.notes) == starts)
        kill(island)
    assert result_of(checkout, carts) == [0]
    assert len(outside.notes) == 4


def test_a_living_program_gets_its_replies_and_each_call_counts_once(island, carts, approval, cart):
    calls = [cart.add.remote(article) for article in (0, "refused", 1)]
    checkout = cart.checkout.start()
    kill(island)
    approval.signal("go")
    assert checkout.result(SOON_S) == [0, 1]
    with pytest.raises(ValueError, match="refused"):
        calls[1].result(SOON_S)
    until(lambda: not carts.waiting())


@pytest.mark.parametrize("are_kept", [True, False])
def test_nothing_depends_on_the_calls_before_a_forced_deletion(
    island, carts, program, cart, monkeypatch, are_kept
):
    if not are_kept:
        act_as_caller_of_release_0_14(monkeypatch)
    fill(cart)
    cart.checkout.start()
    cart.read()
    carts.cancel("no actor")
    monkeypatch.setattr(program._client.callers["carts"]._calls, "flush", lambda *_: None)
    kill(island)
    carts.delete(KEY, force=True)
    carts[KEY].add.send("new")
    program.end_session()
    until(lambda: not carts.waiting())
    assert carts[KEY].read() == ["new"]


def test_a_query_is_not_kept(carts, cart):
    cart.add.remote(0)
    call = WireCall(9, f"s{KEY}", "read", b"", 0, None, None)
    caller = cart._client.callers["carts"]._calls
    cart.checkout.start()
    kept = pending_calls.posting("carts", call.key, Placeholder(caller._calls.caller, 9, call))
    cart._client.write(kept.change).result(SOON_S)
    until(lambda: carts.waiting() == 3)


def test_what_has_passed_lost_calls_fails_and_can_be_retried(
    island, carts, approval, program, cart, monkeypatch
):
    act_as_caller_of_release_0_14(monkeypatch)
    cart.add.send("before")
    fill(cart)
    cart.add.send("after")
    checkout = carts.run(KEY, cart.checkout.start(waits=True).id)
    checkout.signal("pay")
    end(program, carts)
    release(island)
    reaches(checkout, "failed")
    assert LOST in checkout.status().error
    (dead,) = carts.dead()
    assert dead.args == ("after",)
    assert LOST in dead.error
    carts[KEY].add.send("later")
    kill(island)
    approval.signal("go")
    carts.revive()
    checkout.retry()
    assert checkout.result(SOON_S) == ["before", "later", "after"]


def test_what_has_passed_a_call_whose_large_arguments_are_gone_fails(
    island, carts, approval, program, cart, monkeypatch
):
    monkeypatch.setattr(large_values, "PATIENCE_S", 0)
    cart.add.send("before")
    cart.approve.remote(bytes(5 << 20))
    cart.add.remote(0)
    checkout = carts.run(KEY, cart.checkout.start().id)
    end(program, carts)
    island._client.link.value_stores._pieces.clear()  # as citizens do, when the session has ended
    approval.signal("go")
    with pytest.raises(paxos_ray.PaxosError, match=LOST):
        checkout.result(SOON_S)
    checkout.retry()
    assert checkout.result(SOON_S) == ["before", 0]


def test_a_new_host_does_not_review_all_calls_for_each_placeholder(
    island, carts, approval, program, cart, monkeypatch
):
    for article in range(15):
        cart.add.remote(article)
        cart.add.send(article)
    end(program, carts)
    reviews = []
    take, review = Placeholders.take, Placeholders._review

    def counting_take(self, message):
        with monkeypatch.context() as patch:
            patch.setattr(self, "_review", lambda each: reviews.append(review(self, each)))
            return take(self, message)

    monkeypatch.setattr(Placeholders, "take", counting_take)
    kill(island)
    approval.signal("go")
    until(lambda: not carts.waiting())
    assert len(carts[KEY].read()) == 31
    assert not reviews


def test_calls_that_are_not_kept_still_count_while_their_host_lives(
    island, carts, approval, program, cart, monkeypatch
):
    act_as_caller_of_release_0_14(monkeypatch)
    fill(cart)
    checkout = cart.checkout.start()
    end(program, carts)
    approval.signal("go")
    assert result_of(checkout, carts) == ARTICLES


def test_nothing_fails_for_calls_that_were_applied(
    island, carts, approval, program, cart, monkeypatch
):
    act_as_caller_of_release_0_14(monkeypatch)
    carts[KEY].add.send("refused")  # calls overtake it, while the placeholder stays behind it
    call = cart.add.remote(0)
    checkout = cart.checkout.start()
    approval.signal("go")
    call.result(SOON_S)
    end(program, carts)
    kill(island)
    island.advance(3_600_000)
    assert result_of(checkout, carts) == [0]


@pytest.mark.parametrize(("calls", "waiting"), [(50, 52), (51, 2)])
def test_kept_calls_take_at_most_half_of_the_space_for_messages(carts, cart, calls, waiting):
    fill(cart, range(calls))
    cart.checkout.start()
    assert carts.status().waiting == waiting


def test_a_check_of_new_code_finds_the_kept_calls_that_would_fail(carts, cart):
    class Renamed(Cart):
        add = None

    cart.add.remote(0)
    cart.checkout.start()
    assert [each.method for each in paxos_ray.check_runs(carts, Renamed).calls] == ["add"]
