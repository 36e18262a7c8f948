"""Runs take and return values that are too large for the log, and free them when they go."""

import asyncio
import threading

import pytest

import paxos_ray
from paxos_ray.durable.calling import large_values
from paxos_ray.handles.large_map import referenced_values
from paxos_ray.local.server import CompletedCall
from tests.durable import outside
from tests.durable.ballast import LARGE, SIZE, fill
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.durable.shops import TWO_DAYS
from tests.durable.snapshots import restore
from tests.support.soon import SOON_S, until
from tests.support.value_files import LOGO

pytestmark = ignores_unheard_errors


@pytest.fixture
def stores(island):
    return island._client.link.value_stores


@pytest.fixture
def keys(island):
    """The number of keys that refer to values, once no value is only lent."""

    def listed():
        return [key for each in referenced_values(island._client).values() for key in each]

    def keys():
        until(lambda: not any(key.startswith("/lent") for key in listed()))
        return len(listed())

    return keys


@pytest.fixture
def moves(stores, monkeypatch):
    """The name of the thread of each piece that is sent or read."""
    moves = {"keep": [], "read": []}
    for name, threads in moves.items():

        def noted(*args, threads=threads, move=getattr(stores, name)):  # noqa: B008
            threads.append(threading.current_thread().name)
            return move(*args)

        monkeypatch.setattr(stores, name, noted)
    return moves


@pytest.mark.parametrize("function", ["make", "make_async"])
def test_a_large_result_of_a_step_is_replayed(island, start, keys, moves, function):
    run = start(f"""
        def make(): return Item(note("made") * {SIZE // 4})
        async def make_async(): return make()
        item = await step({function})
        await context().receive("go")
        return type(item) is Item, len(item.name)
    """)
    reaches(run, "waiting")
    assert not moves["read"]  # the host still had it
    assert "paxos_ray steps" not in moves["keep"]
    island.kill_hosts()
    restore(island)
    run.signal("go")
    assert run.result(SOON_S) == (True, SIZE)
    assert outside.notes == ["made"]
    assert keys() == 1


@pytest.mark.parametrize("way", ["start", "call", "submit", "step", "start in a step"])
def test_a_run_takes_and_returns_large_values(island, deploy, keys, way):
    orders = deploy(f"""
        child = context().actors["b"].place
        if x == "step":
            return await step(child, bytes({SIZE}))
        if x == "start in a step":
            return await step((await step(child.start, bytes({SIZE}))).result)
        return x + b"!"
    """)
    place = orders["a"].place

    async def submit():
        return await (await place.submit(LARGE))

    ways = {
        "start": lambda: place.start(LARGE).result(SOON_S),
        "call": lambda: place(LARGE),
        "submit": lambda: asyncio.run(submit()),
    }
    assert ways.get(way, lambda: place(way))() == LARGE + b"!"
    assert keys() == (2 if way in ways else 3)
    island.advance(TWO_DAYS)
    assert keys() == 0


def test_a_repeated_start_or_signal_counts_once(deploy, keys):
    place = deploy("""
        await context().receive("go")
        return list(map(len, context().receive_all("data")))
    """)["a"].place.options(run_id="once")
    for _ in range(2):
        run = place.start(LARGE)
        run.signal("data", LARGE + b"!", idempotency_key="data")
    with pytest.raises(paxos_ray.IdempotencyConflict):
        place.start(LARGE + b"?")
    run.signal("go")
    assert run.result(SOON_S) == [SIZE + 1]
    with pytest.raises(paxos_ray.WrongRunState):
        run.signal("data", LARGE + b"??")
    assert keys() == 2


def test_a_history_reads_no_large_value(island, start, moves):
    run = start(
        """
        await step.options(by_reference=True)(len, await context().receive("data"))
        return await step(bytes, x)
        """,
        LARGE,
    )
    run.signal("data", LARGE)
    reaches(run, "completed")
    moves["read"].clear()
    history = run.history()
    ((argument,), _), signal = (event.value for event in history.events)
    for value in (argument, signal, history.steps[1].result, history.result):
        assert value.class_name == "LargeValue"
        assert SIZE < value.fields["size"] < SIZE + 1_000
    assert history.steps[0].result.class_name == "Stored"
    assert not moves["read"]


@pytest.mark.parametrize("end", ["delete", "expire", "retire"])
def test_values_go_with_their_run(island, start, keys, end):
    island.large_map("models").put("kept", LOGO)
    with island.kill_at("urandom"):  # the lost attempt has stored another value
        run = start("import os; return await step.options(by_reference=True)(os.urandom, 9)")
        stored = run.result(SOON_S)
    assert len(stored.get()) == 9
    assert keys() == 3
    ends = {"expire": lambda: island.advance(TWO_DAYS), "retire": lambda: island.retire("orders")}
    ends.get(end, run.delete)()
    assert keys() == 1
    with pytest.raises(paxos_ray.ValueLost, match="its run was deleted"):
        stored.get()


def test_an_attempt_that_outlives_its_run_leaves_no_value(island, start, keys, monkeypatch):
    def keep(*args, keep=large_values.keep, **options):
        content = keep(*args, **options)
        outside.event("stored").set()
        return content

    monkeypatch.setattr(large_values, "keep", keep)
    run = start("await step.options(by_reference=True)(hold, 'work')")
    outside.wait("work")
    run.cancel(force=True)
    reaches(run, "cancelled")
    run.delete()
    outside.release("work")
    outside.wait("stored")
    assert keys() == 0


def test_a_continuation_keeps_only_what_it_passes_on(island, start, keys):
    run = start(
        f"""
        if len(x) == {SIZE}:
            keep = step.options(by_reference=True)
            self.kept, passed, _ = [await keep(str, each) for each in range(3)]
            await step(bytes, {SIZE + 1})
            await context().receive("taken")
            from tests.durable import outside
            outside.hold("continue")
            context().continue_as_new([passed, x + b"!!"])
        sizes = [len(await context().receive(name)) for name in ("unread", "on its way")]
        return await step(lambda a, b: a + b, self.kept, b=x[0]), len(x[1]), sizes
        """,
        LARGE,
    )
    run.signal("unread", LARGE + b"123")
    run.signal("taken", LARGE + b"1234")
    outside.wait("continue")
    run.signal("on its way", LARGE + b"12345")
    assert keys() == 8
    outside.release("continue")
    assert run.result(SOON_S) == ("01", SIZE + 2, [SIZE + 3, SIZE + 5])
    assert keys() == 5


def test_a_replay_reads_no_value_that_is_passed_by_reference(island, start, moves):
    run = start("""
        async def name_of(item): return type(item) is Item and item.name
        stored = await step.options(by_reference=True)(Item, "rope")
        names = await step(name_of, stored), (await step(stored.get)).name
        await context().receive("go")
        return names, stored
    """)
    reaches(run, "waiting")
    assert len(moves["read"]) == 2
    assert "paxos_ray steps" not in moves["read"]
    island.kill_hosts()
    run.signal("go")
    names, stored = run.result(SOON_S)
    assert names == ("rope", "rope")
    assert len(moves["read"]) == 2
    assert stored.get().name == "rope"


def test_a_detached_step_takes_and_returns_large_values(start, keys):
    run = start(f"""
        detached = step.options(detached=True)
        size = await detached.options(by_reference=True)(int, {SIZE})
        return len(await detached(bytes, size))
    """)
    assert run.result(SOON_S) == SIZE
    assert keys() == 2


def test_a_retry_uses_a_large_result_that_came_late(island, start):
    run = start(f"""
        slow = lambda: note(hold("work")) * {SIZE // 4}
        return len(await step.options(timeout_s=1)(slow))
    """)
    outside.wait("work")
    island.advance(2_000, hanging="<lambda>")
    reaches(run, "failed")
    outside.release("work")
    run.retry()
    assert run.result(SOON_S) == SIZE
    assert outside.notes == ["work"]


def test_a_stored_counts_by_its_digest(start):
    run = start("""
        a, b, c = [await step.options(by_reference=True)(str, each) for each in "xxy"]
        await asyncio.gather(step(len, a), step(len, b), step(len, c))
        return a == b, a == c
    """)
    assert run.result(SOON_S) == (True, False)
    assert [step.id[-1] for step in run.steps()[3:]] == ["1", "2", "1"]


def test_the_method_cannot_read_a_stored(start):
    run = start("(await step.options(by_reference=True)(str, 1)).get()")
    with pytest.raises(paxos_ray.NestedCall):
        run.result(SOON_S)


def test_a_run_holds_one_large_result_at_a_time(island, start):
    run = start(f"""
        import gc, weakref
        gc.disable()
        try:
            items = [weakref.ref(await step(lambda: Item("x" * {SIZE}))) for _ in range(3)]
            for _ in range(5):  # a thread keeps its last work until it takes the next
                await step(len, "")
            note(sum(item() is not None for item in items))
        finally:
            gc.enable()
    """)
    run.result(SOON_S)
    at_first, in_a_replay = outside.notes
    assert at_first <= 1
    assert in_a_replay == 0


@pytest.mark.parametrize(
    "body",
    [
        "await step.options(attempts=3)(lambda: bytes(note({size})))",
        "await step.options(by_reference=True)(lambda: bytes(note({size})))",
        "context().continue_as_new(bytes(note({size})))",
        "return bytes(note({size}))",
    ],
)
@pytest.mark.parametrize("error", [paxos_ray.TooLarge, paxos_ray.StorageError])
def test_a_value_that_cannot_be_stored_fails_its_run(start, stores, keys, monkeypatch, body, error):
    if error is paxos_ray.TooLarge:
        monkeypatch.setattr(large_values, "LARGE_BYTES", SIZE)
    else:
        full = CompletedCall(None, paxos_ray.StorageError("disk", "it is full"))
        monkeypatch.setattr(stores, "keep", lambda ids, *_: dict.fromkeys(ids, full))
        body = body.replace("attempts=3", "")
    run = start(body.format(size=SIZE))
    with pytest.raises(error, match=r"1 GiB|free up disk space"):
        run.result(SOON_S)
    assert len(run.steps()) <= 1
    assert all(len(step.attempts) == 1 for step in run.steps())
    with pytest.raises(error, match="arguments of place"):
        start("pass", LARGE)
    assert keys() == 0


@pytest.mark.parametrize(
    ("body", "advice"),
    [
        ("child.start(large)", "a program or a step"),
        ("child.send(large)", "Use start"),
        ("await step(child.send, large)", "Use start"),
        ("await step(context().actors['b'].add.send, large)", "Call the method"),
        ("async def begin(): child.start(large)\nawait step(begin)", "to_thread"),
    ],
)
def test_large_arguments_are_rejected_where_nothing_could_store_them(start, keys, body, advice):
    run = start(f"child, large = context().actors['b'].place, bytes({SIZE})\n{body}")
    with pytest.raises(paxos_ray.TooLarge, match=advice):
        run.result(SOON_S)
    assert keys() == 0


def test_a_step_stores_its_result_in_a_full_island(island, start, keys):
    run = start(f"return len(await step(lambda: hold('work') * {SIZE // 4}))")
    outside.wait("work")
    fill(island)
    outside.release("work")
    assert run.result(SOON_S) == SIZE
    assert keys() == 1


@pytest.mark.parametrize("error", [paxos_ray.NoQuorum, paxos_ray.OutcomeUnknown])
def test_an_outage_fails_neither_a_step_nor_a_run(start, monkeypatch, error):
    attempts = []

    def send(*args, send=large_values.send):
        attempts.append(None)
        if len(attempts) % 2:
            raise error("the island is away")
        return send(*args)

    monkeypatch.setattr(large_values, "send", send)
    monkeypatch.setattr(large_values, "_RETRY_DELAY_S", 0)
    assert start(f"return await step(bytes, {SIZE})").result(SOON_S) == LARGE
    assert len(attempts) == 4


def test_a_value_that_was_deleted_before_it_had_its_key_is_sent_again(start, stores, monkeypatch):
    def send(*args, send=large_values.send):
        monkeypatch.setattr(large_values, "send", send)
        is_stored = send(*args)
        stores._pieces.clear()
        return is_stored

    monkeypatch.setattr(large_values, "send", send)
    monkeypatch.setattr(large_values, "PATIENCE_S", 0)
    run = start("return await step.options(by_reference=True)(str, 1)")
    assert run.result(SOON_S).get() == "1"


def test_a_replay_says_that_a_value_is_lost(island, start, stores, monkeypatch):
    monkeypatch.setattr(large_values, "PATIENCE_S", 0)
    run = start(f"await step(bytes, {SIZE}); await context().receive('go')")
    reaches(run, "waiting")
    island.kill_hosts()
    stores._pieces.clear()
    run.signal("go")
    assert "ValueLost" in reaches(run, "failed").error  # the test island pauses only for new code


@pytest.mark.parametrize(
    ("child", "parent"),
    [
        ("return made", "got = await step(child)"),
        (f"return made, bytes({SIZE})", "got, _ = await step(child)"),
        ("return me.signal('value', [made])", "child.send(); (got,) = await receive('value')"),
        (
            "me.signal('value', made); context().continue_as_new('end')",
            "child.send(); got = await receive('value')",
        ),
        (
            "return await step.options(by_reference=True)(list, [made])",
            "outer = await step(child); await asyncio.sleep(1e5); (got,) = await step(list, outer)",
        ),
        ("return made", "got = x or context().continue_as_new(await step(child))"),
    ],
)
def test_a_run_keeps_the_values_that_it_received(island, deploy, keys, child, parent):
    body = f"""
        me = context().actors.run("a", "r")
        child, receive = context().actors["b"].place, context().receive
        if x == "end":
            return
        if context().key == "b":
            made = await step.options(by_reference=True)(bytes, 9)
            {child}
        {parent}
        await receive("go")
        return await step(len, got), got
    """
    orders = deploy(body)
    run = orders["a"].place.options(run_id="r").start()
    island.advance(TWO_DAYS)
    assert [each.key for each in orders.runs()] == ["a"]
    run.signal("go")
    size, stored = run.result(SOON_S)
    assert (size, stored.get()) == (9, bytes(9))
    run.delete()
    assert keys() == 0


@pytest.mark.parametrize("end", ["continue", "retire"])
def test_a_queued_run_keeps_a_value_among_its_arguments(island, deploy, keys, end):
    body = """
        if x == "make":
            return await step.options(by_reference=True)(bytes, 9)
        if x is not None:
            await step(note, x)
        await context().receive("go")
        context().continue_as_new()
    """
    orders = deploy(body)
    maker = orders["a"].place.start("make")
    ahead = orders["b"].place.start()
    queued = orders["b"].place.start(maker.result(SOON_S))
    maker.delete()
    ahead.cancel()
    island.advance(0)
    assert outside.notes == [bytes(9)]
    island.retire("orders") if end == "retire" else queued.signal("go")
    island.advance(0)
    assert keys() == 0
