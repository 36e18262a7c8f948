"""A replay gives each step its own result, whatever its arguments are."""

import pickle
import threading
import warnings
import weakref
from array import array
from dataclasses import dataclass, field
from functools import partial

import numpy
import pydantic
import pytest

import paxos_ray
from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.diagnostics import identity_hints
from paxos_ray.durable.workflows.replay.step_identity import (
    Seen,
    digest_of,
    digest_of_call,
    target_of,
)
from tests.durable import outside
from tests.durable.runs import reaches
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")


def finish_after_a_kill(island, run):
    until(lambda: run.status().waits_for == "the signal 'go'")
    island.kill_hosts()
    run.signal("go", None)
    return run.result(SOON_S)


def test_as_completed_of_an_iterator_gives_each_step_its_own_result(island, start):
    run = start("""
        async def score(number):
            return number, await step(str, Declined(number))  # it counts only by its type
        scores = [await each for each in asyncio.as_completed(map(score, range(40)))]
        await context().receive("go")
        return scores
    """)
    assert sorted(finish_after_a_kill(island, run)) == [(n, str(n)) for n in range(40)]


@pytest.mark.parametrize("wait", ["await thread", "await asyncio.wait_for(thread, 3_600)"])
def test_an_anyio_thread_is_rejected_before_it_runs(start, wait):
    pytest.importorskip("anyio")
    run = start(f"import anyio; thread = anyio.to_thread.run_sync(note, 1); {wait}")
    with pytest.raises(paxos_ray.NestedCall, match=r"used a thread.*Make that a step"):
        run.result(SOON_S)
    assert outside.notes == []
    until(lambda: not any("AnyIO" in each.name for each in threading.enumerate()))


def test_a_thread_cannot_be_tied_to_a_task(start):
    run = start("""
        class Worker(threading.Thread):
            def stop(self, task): pass
        asyncio.current_task().add_done_callback(Worker().stop)
    """)
    with pytest.raises(paxos_ray.NestedCall, match="used a thread"):
        run.result(SOON_S)


@pytest.mark.may_log("a thread cannot wake the method")
def test_a_thread_that_calls_the_loop_is_rejected_and_logged(start, caplog):
    start("""
        def wake(loop):
            try:
                loop.call_soon_threadsafe(print)
            except paxos_ray.NestedCall:
                note("refused")
        threading.Thread(target=wake, args=[asyncio.get_running_loop()]).start()
        await context().receive("go")
    """)
    until(lambda: outside.notes == ["refused"])
    assert "a thread cannot wake the method" in caplog.text


# -- arrays ---------------------------------------------------------------------------------------


def test_steps_with_arrays_get_their_own_results_in_any_order(island, deploy):
    body = """
        import numpy
        numbers = range(3)[::{}]
        sums = await asyncio.gather(*(step(sum, numpy.full(2, number)) for number in numbers))
        await context().receive("go")
        return dict(zip(numbers, sums))
    """
    run = deploy(body.format(1))["a"].place.start()
    until(lambda: run.status().waits_for == "the signal 'go'")
    deploy(body.format(-1))
    assert finish_after_a_kill(island, run) == {0: 0, 1: 2, 2: 4}


def arrays():
    padded = numpy.dtype([("flag", "u1"), ("size", "f8")], align=True)
    for number in (1, 2):
        for dtype in ("i8", "u8", ">f4", "g", "G", "U3", "M8[s]", "m8[s]", padded):
            yield numpy.array([0, number]).astype(dtype)
        yield numpy.array([None, [number]], dtype=object)
        yield numpy.arange(6).reshape(number, -1).T
        yield numpy.ma.array([7, 7], mask=[number == 1, number == 2])
        yield numpy.datetime64(number, "D")
        yield numpy.clongdouble(number)
        yield array("i", [number])


def frames():
    pandas = pytest.importorskip("pandas")
    for number in (1, 2):
        yield pandas.DataFrame({"a": [number], "b": ["text"]})
        yield pandas.DataFrame({"a": [0], "b": [str(number)]})
        yield pandas.DataFrame({number: [0]})
        yield pandas.DataFrame({"a": [0]}, index=[number])
        yield pandas.Series([number, None], dtype="Int64")
        yield pandas.Series([0], name=number)
        yield pandas.Series([str(number)], dtype="category")
        yield pandas.to_datetime([number, None], unit="D", utc=True)
        yield pandas.MultiIndex.from_tuples([("a", number)])


@pytest.mark.parametrize(
    ("values", "pinned"),
    [(arrays, "d2fb5d0cd3d48a76"), (frames, "9c9c4cc598e48296")],
    ids=["arrays", "frames"],
)
def test_arrays_and_frames_count_by_their_content(values, pinned):
    digests = [digest_of(each, 2) for each in values()]
    assert digest_of(digests) == pinned, "open runs have these digests"
    assert len(set(digests)) == len(digests)
    for protocol in (4, 5):
        copies = pickle.loads(pickle.dumps(list(values()), protocol))
        assert [digest_of(each, 2) for each in copies] == digests


def test_the_layout_of_an_array_in_memory_does_not_count():
    grid = numpy.arange(6).reshape(2, 3)
    layouts = [grid, numpy.asfortranarray(grid), grid.astype(">i8"), grid.repeat(2, 1)[:, ::2]]
    assert len({digest_of(each, 2) for each in layouts}) == 1
    padded = numpy.dtype([("flag", "u1"), ("size", "u2")], align=True)
    first, second = (numpy.frombuffer(bytes([1, padding, 2, 2]), padded) for padding in (0, 9))
    assert digest_of(first, 2) == digest_of(second, 2)


def test_a_view_counts_by_its_content_but_a_mapped_file_does_not(tmp_path):
    assert digest_of(memoryview(b"abc")[::2], 2) == digest_of(memoryview(b"ac"), 2)
    assert digest_of(memoryview(b"ab"), 2) != digest_of(memoryview(b"ac"), 2)
    mapped = numpy.memmap(tmp_path / "file", mode="w+", shape=2)
    before = digest_of(mapped, 2)
    mapped[0] = 1
    assert digest_of(mapped, 2) == before


# -- arguments that cannot be compared ------------------------------------------------------------


@pytest.mark.parametrize(
    ("steps", "warns"),
    [
        ("asyncio.gather(*(step(str, [Declined(n)]) for n in range(3)))", True),
        ("asyncio.gather(*(step(lambda each=Declined(n): 1) for n in range(3)))", True),
        ("asyncio.gather(*(step(str, [self]) for n in range(3)))", False),
        ("asyncio.gather(*(step(str, [n, Declined(n)]) for n in range(3)))", False),
        ("asyncio.gather(*(step(str, SimpleNamespace(a=1)) for n in range(3)))", False),
        ("asyncio.gather(*(step.options(key='k')(str, Declined(n)) for n in range(3)))", False),
        ("step(str, Declined(1)); await step(str, Declined(2))", False),
    ],
)
def test_concurrent_steps_that_only_their_order_tells_apart_warn_once(start, caplog, steps, warns):
    identity_hints._warn.cache_clear()
    start(f"from types import SimpleNamespace; await {steps}").result(SOON_S)
    warnings = [each for each in caplog.messages if "step.options(key=" in each]
    assert len(warnings) == warns
    assert all("Declined" in each for each in warnings)


# -- new fields -----------------------------------------------------------------------------------

RECORDS = {
    "dataclass": "@dataclasses.dataclass(frozen=True)\n        class Line:",
    "attrs": "@attrs.frozen\n        class Line:",
    "pydantic": "class Line(pydantic.BaseModel, frozen=True):",
    "named tuple": "class Line(typing.NamedTuple):",
}

WITH_A_RECORD = """
        import attrs, pydantic, typing
        {}
            article: str
            {}
        def price(count, lines): return count
        await step(price, 1, [Line(article="rope")])
        return await context().receive("go")
"""


def add_a_field(deploy, kind, field):
    run = deploy(WITH_A_RECORD.format(RECORDS[kind], ""))["a"].place.start()
    until(lambda: run.status().waits_for == "the signal 'go'")
    deploy(WITH_A_RECORD.format(RECORDS[kind], field))
    run.signal("go", "done")
    return run


@pytest.mark.parametrize(
    ("kind", "default"),
    [
        *((kind, "('m',)") for kind in RECORDS),
        ("dataclass", "dataclasses.field(default_factory=tuple)"),
        ("attrs", "attrs.Factory(tuple)"),
        ("pydantic", "pydantic.Field(default_factory=tuple)"),
    ],
)
def test_a_run_continues_when_a_record_gains_a_field_with_a_default(deploy, kind, default):
    assert add_a_field(deploy, kind, f"units: tuple = {default}").result(SOON_S) == "done"


@pytest.mark.parametrize("kind", ["dataclass", "pydantic"])
def test_an_older_run_names_the_argument_with_the_new_field(deploy, monkeypatch, kind):
    monkeypatch.setattr(journal, "VERSION", 1)
    error = reaches(add_a_field(deploy, kind, "unit: str = 'm'"), "paused").error
    assert "Line.unit in the argument `lines`" in error


def test_records_that_differ_have_different_digests():
    @dataclass(frozen=True)
    class Small:
        width: float = 1
        height: float = 1
        tags: tuple = field(default_factory=tuple)

    @dataclass(frozen=True)
    class Large(Small):
        width: float = 9

    class Open(pydantic.BaseModel, frozen=True, extra="allow"):
        pass

    records = [Small(), Large(), Small(width=2), Small(height=2), Small(1.0), Small(tags=(1,))]
    records += [Open(a=1), Open(a=2)]
    assert len({digest_of(each, 2) for each in records}) == len(records)


def test_records_can_be_deep_and_refer_back_to_themselves():
    @dataclass(frozen=True)
    class Node:
        children: tuple = ()

    digests = set()
    node = Node(([],))
    node.children[0].append(node)
    for _ in range(40):
        node = Node((node,))
        digests.add(digest_of(node, 2))
    assert len(digests) == 40


def made(source):
    """A function like one at the top of a module, which nothing else refers to."""
    variables = {}
    exec(source, {}, variables)
    return variables["work"]


@pytest.mark.parametrize("version", [1, 2, 3])
def test_the_quick_digest_of_a_call_equals_the_general_one(version):
    work = made("def work(): pass")
    cycle = []
    cycle.append(cycle)
    unread = object()
    arguments = [(), (1, "a"), (work,), (cycle, [cycle]), (unread, {"a": unread}), ((), {})]
    for function in work, len, partial(work, 1), lambda: version:
        for args in arguments:
            for kwargs in {}, {"b": args, "a": cycle}:
                call = function, args, kwargs
                quick, general = Seen(), Seen()
                assert digest_of_call(call, version, quick) == digest_of(call, version, general)
                assert quick.by_type == general.by_type


def test_the_caches_follow_a_function_that_changes_and_do_not_keep_it():
    work = made("def work(): pass")
    before = digest_of_call((work, (), {}), 3, Seen())
    assert target_of(work).blocks
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        work.__code__ = made("async def work(): pass").__code__  # as a reloader does
    assert not target_of(work).blocks
    work.__name__ = "other"
    assert target_of(work).name == "other"
    assert digest_of_call((work, (), {}), 3, Seen()) != before
    reference = weakref.ref(work)
    del work
    assert reference() is None
