"""The private and undocumented parts of asyncio, logging, pickle and cloudpickle that the package
relies on. docs/private-apis.md lists them. The gate runs this file on each supported Python.

Most tests go through the package's own code, which would often not fail if such a part changed: it
would only find nothing.
"""

import asyncio
import concurrent.futures
import contextvars
import itertools
import logging
import pickle
import select
import socket
import sys
from collections import OrderedDict
from collections.abc import Callable, Coroutine, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from enum import Enum
from fractions import Fraction
from functools import partial
from io import BytesIO
from types import FunctionType, ModuleType, coroutine
from typing import Any, ClassVar, NamedTuple

import cloudpickle
import pytest
import ray.cloudpickle
from ray._private import serialization

from paxos_ray import NestedCall
from paxos_ray.durable.code.ray_ids import RayIds
from paxos_ray.durable.data.values import plain_pickle
from paxos_ray.durable.inspection import load_without_code
from paxos_ray.durable.runtime.event_loops import _TurnLoop
from paxos_ray.durable.runtime.steps.step_loop import report_cancelled_waits
from paxos_ray.durable.states.class_table import ClassTable
from paxos_ray.durable.states.state_pickling import StateLoader, named_functions, reduce_slotted
from paxos_ray.durable.workflows.futures import RunTask
from paxos_ray.durable.workflows.loop import RunLoop
from paxos_ray.lines.connection import RECEIVE_BYTES, LineEnd
from paxos_ray.machines.operations import may_deploy
from paxos_ray.machines.user_code import by_value, pickled_names, reducer
from paxos_ray.machines.user_code.applications import key_of
from paxos_ray.machines.user_code.by_value import Catalogue, pack, pack_class, pack_function
from paxos_ray.machines.user_code.changed_classes import FieldMatcher, Mismatch
from paxos_ray.machines.user_code.digests.fingerprint import fingerprint
from paxos_ray.machines.user_code.layouts import layout_of, layouts_in
from paxos_ray.machines.user_code.loader import ClassLoader, load_class
from paxos_ray.machines.user_code.reductions.common import count_arguments, reduce_converted
from paxos_ray.machines.values.paged_snapshot import _FreedWhenWritten
from paxos_ray.wire.codec import PickleSink, seal_into
from paxos_ray.wire.fields import _Reducers
from paxos_ray.wire.messages import CallResult
from tests.support.soon import SOON_S

# -- asyncio: the loop of a run -------------------------------------------------------------------

MANY = 20
"""So many tasks are hardly ever in the right order by chance."""


def run(main: Coroutine[Any, Any, Any], seed: int = 0) -> Any:
    """The result of a coroutine on a `RunLoop`, whose clock jumps to each timer."""
    errors: list[dict[str, Any]] = []
    loop = RunLoop(seed, errors.append)
    task = loop.create_task(main)
    loop.run()
    while timer := loop.next_timer():
        loop.now_ms = timer.due_ms
        loop.fire(timer.due_ms)
        loop.run()
    assert errors == []
    return task.result()


def test_the_running_loop_can_be_replaced_for_a_while() -> None:
    """Only outside of tasks: from Python 3.14 on, a thread can be in one task at a time."""
    outer = RunLoop(0, print)
    inner = RunLoop(0, print)
    running = []

    def note() -> None:
        running.append(asyncio.get_running_loop())

    inner.call_soon(note)
    outer.call_soon(inner.run)
    outer.call_soon(note)
    outer.run()
    assert running == [inner, outer]
    assert asyncio._get_running_loop() is None


def test_a_loop_sees_who_makes_a_future() -> None:
    class WorkerThreadPool:
        def submit(self) -> None:
            asyncio.Future[None]()

    submit = WorkerThreadPool.submit
    submit.__code__ = submit.__code__.replace(co_qualname="WorkerThreadPool.submit")

    async def main() -> None:
        WorkerThreadPool().submit()

    with pytest.raises(NestedCall, match="used a thread"):
        run(main())


def test_a_loop_sees_which_wrapped_future_is_cancelled() -> None:
    cancelled: list[str] = []

    async def main() -> None:
        report_cancelled_waits(asyncio.get_running_loop(), cancelled.append)
        source: Any = concurrent.futures.Future()
        source.object_ref = "reference"
        asyncio.wrap_future(source).cancel()
        await asyncio.sleep(0)

    asyncio.run(main())
    assert cancelled == ["reference"]


def test_a_handle_runs_its_callback_in_its_context_and_reports_its_error() -> None:
    variable = contextvars.ContextVar[str]("variable")
    context = contextvars.Context()
    errors: list[dict[str, Any]] = []
    loop = RunLoop(0, errors.append)
    loop.call_soon(variable.set, "set", context=context)
    loop.call_soon(divmod, 1, 0)
    loop.run()
    assert context[variable] == "set"
    assert [type(error["exception"]) for error in errors] == [ZeroDivisionError]


def test_timer_handles_fire_and_tell_their_loop_of_a_cancellation() -> None:
    async def main() -> float:
        async with asyncio.timeout(60):
            await asyncio.sleep(5)
        return asyncio.get_running_loop().time()

    assert run(main()) == 5


class Awaitable:
    def __init__(self, work: Coroutine[Any, Any, None]) -> None:
        self._work = work

    def __await__(self) -> Any:
        return self._work.__await__()


@pytest.mark.parametrize("iterable_of", [list, iter, partial(map, Awaitable)])
def test_as_completed_calls_set_by_its_name(iterable_of: Callable[[Any], Any]) -> None:
    started = []

    async def work(number: int) -> None:
        started.append(number)

    async def main() -> None:
        for each in asyncio.as_completed(iterable_of(map(work, range(MANY)))):
            await each

    run(main())
    assert started == list(range(MANY))


def test_as_completed_gives_finished_futures_their_callbacks_immediately() -> None:
    async def main() -> list[int]:
        futures = [asyncio.Future[int]() for _ in range(MANY)]
        for number, future in enumerate(futures):
            future.set_result(number)
        return [await each for each in asyncio.as_completed(futures)]

    assert run(main()) == list(range(MANY))


def test_only_the_futures_of_a_run_are_hashed_by_numbers() -> None:
    async def main() -> list[int]:
        futures = [asyncio.gather(asyncio.sleep(0)), asyncio.shield(asyncio.sleep(0))]
        await asyncio.wait(futures)
        return [hash(each) - hash(futures[0]) for each in futures]

    assert run(main()) == [0, 1]
    assert asyncio.run(main()) != [0, 1]


@pytest.mark.parametrize("iterable_of", [list, set, iter])
def test_wait_returns_tasks_in_the_order_of_a_set_of_their_numbers(
    iterable_of: Callable[[Any], Any],
) -> None:
    """Open runs rely on this very order."""

    async def main() -> tuple[list[int], list[int]]:
        tasks = [asyncio.create_task(asyncio.sleep(0)) for _ in range(10 * MANY)][::10]
        done, _ = await asyncio.wait(iterable_of(tasks))
        numbers = set(iterable_of([hash(task) for task in tasks]))
        return [hash(task) for task in done], list(set(iter(numbers)))

    order, expected = run(main())
    assert order == expected


@pytest.mark.parametrize("is_seen_by", [RunTask.done, RunTask.result, asyncio.wait, asyncio.gather])
def test_a_task_is_left_from_the_end_of_a_wait_until_it_is_seen(is_seen_by: Any) -> None:
    """`wait` must call the methods of the subclass, and the task itself must not."""

    async def main() -> list[bool]:
        task: Any = asyncio.create_task(asyncio.sleep(10))
        waiting = asyncio.create_task(asyncio.wait([task], timeout=2))
        is_left = []
        for seconds in (1, 2, 20):  # during the wait, after it, and after the task's end
            await asyncio.sleep(seconds)
            is_left.append(task.is_left)
        await waiting
        if is_seen_by is asyncio.wait:
            await asyncio.wait([task])
        elif is_seen_by is asyncio.gather:
            await asyncio.gather(task)
        else:
            is_seen_by(task)
        return [*is_left, task.is_left]

    assert run(main()) == [False, True, True, False]


def test_an_error_in_gather_makes_orphans_of_its_other_tasks() -> None:
    async def fail() -> None:
        raise LookupError

    async def main() -> list[bool]:
        tasks: Any = [asyncio.create_task(asyncio.sleep(1)) for _ in range(3)]
        with pytest.raises(LookupError):
            await asyncio.gather(fail(), tasks[0], asyncio.gather(tasks[1]))
        return [task.is_orphan for task in tasks]

    assert run(main()) == [True, True, False]


def test_wait_marks_the_receivers_among_its_first_tasks_until_its_sets_are_asked() -> None:
    async def receive() -> None:
        task: Any = asyncio.current_task()
        task.signal = "go"

    async def main() -> list[bool]:
        tasks: Any = [asyncio.create_task(receive()) for _ in range(3)]
        done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        assert tasks[0] in done and tasks[1] not in pending
        return [task.is_overlooked for task in tasks]

    assert run(main()) == [False, False, True]


def test_a_result_is_seen_only_when_gather_or_as_completed_hands_it_on() -> None:
    async def leave() -> None:
        task: Any = asyncio.current_task()
        task.leave_until_seen()

    async def main() -> list[list[bool]]:
        tasks: Any = [asyncio.create_task(leave()) for _ in range(2)]
        gathered = asyncio.gather(tasks[0], asyncio.sleep(2))
        completed = next(iter(asyncio.as_completed([tasks[1]])))
        async with asyncio.TaskGroup() as group:
            tasks.append(group.create_task(leave()))
        await asyncio.sleep(1)
        before = [task.is_left for task in tasks]
        await gathered
        await completed
        return [before, [task.is_left for task in tasks]]

    assert run(main()) == [[True, True, False], [False, False, False]]


def test_a_task_that_is_awaited_or_has_ended_a_wait_is_not_left() -> None:
    async def await_task(task: Any) -> None:
        await task

    async def main() -> list[bool]:
        first, awaited, left = (asyncio.create_task(asyncio.sleep(each)) for each in (2, 10, 10))
        asyncio.create_task(await_task(awaited))  # noqa: RUF006 - the loop keeps it
        await asyncio.wait([first, awaited, left], return_when=asyncio.FIRST_COMPLETED)
        tasks: Any = first, awaited, left
        return [task.is_left for task in tasks]

    assert run(main()) == [False, False, True]


def test_wrap_future_itself_asks_the_loop_for_a_future() -> None:
    async def main() -> None:
        asyncio.wrap_future(concurrent.futures.Future())

    with pytest.raises(NestedCall, match="awaited a Ray reference, a run or a thread"):
        run(main())


async def order_of_wait() -> list[int]:
    tasks = [asyncio.create_task(asyncio.sleep(0, number)) for number in range(MANY)]
    done, _ = await asyncio.wait(tasks)
    return [task.result() for task in done]


async def order_of_cancellations() -> list[int]:
    cancelled = []

    async def work(number: int) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.append(number)

    with suppress(TimeoutError):
        async with asyncio.timeout(1), asyncio.TaskGroup() as group:
            for number in range(MANY):
                group.create_task(work(number))
    return cancelled


@pytest.mark.parametrize(
    ("main", "first_hash"), [(order_of_wait, 121), (order_of_cancellations, 122)]
)
def test_tasks_are_kept_in_sets_by_their_hashes(main: Any, first_hash: int) -> None:
    """Stored runs are replayed in this order, too. The main task and a timer take the first
    numbers, and the set wraps around at 128."""
    hashes = set(range(first_hash, first_hash + MANY))
    assert run(main(), seed=120) == [each - first_hash for each in hashes] != list(range(MANY))


def test_a_generator_can_yield_from_a_future() -> None:
    """`Response.__await__` does."""

    @coroutine
    def wait() -> Any:
        return (yield from asyncio.ensure_future(asyncio.sleep(0, "result")))

    async def main() -> str:
        return await wait()

    assert asyncio.run(main()) == "result"


# -- asyncio: the selector loop -------------------------------------------------------------------


def test_a_selector_loop_opens_files_only_in_make_self_pipe() -> None:
    with closing(_TurnLoop()) as loop:
        loop.run_until_complete(asyncio.sleep(0))
        assert not loop._selector.get_map()


def test_other_threads_wake_a_selector_loop_by_write_to_self() -> None:
    with closing(_TurnLoop()) as loop:
        loop.call_soon_threadsafe(int)
        assert loop._woken.is_set()


def test_a_selector_loop_can_get_its_self_pipe_late() -> None:
    left, right = socket.socketpair()
    with left, right, closing(_TurnLoop()) as loop:
        loop.add_reader(left, int)
        loop.run_until_complete(asyncio.sleep(0))
        pipe = loop._ssock
        assert pipe.fileno() in loop._selector.get_map()
        loop.call_soon_threadsafe(int)
        assert select.select([pipe], [], [], 0)[0] == [pipe]
    assert pipe.fileno() == -1


def serve(protocol: type[asyncio.Protocol], data: bytes) -> Any:
    """Let a protocol get data that has arrived already. Returns what it gives to `self.finish`."""
    left, right = socket.socketpair()
    with left, right, closing(asyncio.SelectorEventLoop()) as loop:
        right.settimeout(SOON_S)
        right.sendall(data)
        result = loop.create_future()
        served = type("Served", (protocol,), {"finish": result.set_result})
        loop.run_until_complete(loop.connect_accepted_socket(served, left))
        return loop.run_until_complete(asyncio.wait_for(result, SOON_S))


def test_max_size_limits_what_a_transport_receives_in_one_read() -> None:
    class Receiver(LineEnd):
        def data_received(self, data: bytes) -> None:
            self.close()
            self.finish(len(data))

    assert serve(Receiver, bytes(RECEIVE_BYTES + 1)) == RECEIVE_BYTES


def test_a_transport_that_is_aborted_immediately_leaves_all_data_to_a_copy_of_its_socket() -> None:
    class BeforeTls(asyncio.Protocol):
        def connection_made(self, transport: Any) -> None:
            self.copy = transport.get_extra_info("socket").dup()
            transport.abort()

        def connection_lost(self, _: object) -> None:
            with self.copy:
                self.finish(self.copy.recv(5))

    assert serve(BeforeTls, b"hello") == b"hello"


# -- pickle ---------------------------------------------------------------------------------------


class Point(NamedTuple):
    x: int
    y: int


class SwappedPoint(NamedTuple):
    y: int
    x: int


class NarrowPoint(NamedTuple):
    x: int


@dataclass(frozen=True, slots=True)
class Size:
    width: int
    height: int
    unit: ClassVar[str] = "mm"


@dataclass(frozen=True, slots=True)
class SwappedSize:
    height: int
    width: int


class Colour(Enum):
    RED = 1
    GREEN = 2


class SwappedColour(Enum):
    GREEN = 1
    RED = 2


class Cents(int):
    def __new__(cls, euros: int) -> Cents:
        return super().__new__(cls, euros * 100)


def load_changed(value: Any, old: type, new: type) -> Any:
    return FieldMatcher(Catalogue({key_of(old): new})).load(pack(value))


@pytest.mark.parametrize(
    ("old", "new"),
    [
        pytest.param(Point(x=1, y=2), SwappedPoint(x=1, y=2), id="NEWOBJ"),
        pytest.param(Colour.RED, SwappedColour.RED, id="REDUCE"),
        pytest.param(Size(width=1, height=2), SwappedSize(width=1, height=2), id="BUILD"),
    ],
)
def test_the_unpickler_in_python_has_the_parts_of_an_instance_on_its_stack(
    old: Any, new: Any
) -> None:
    assert load_changed(old, type(old), type(new)) == new


@pytest.mark.parametrize(
    "collect",
    [
        pytest.param(OrderedDict.fromkeys, id="SETITEM"),
        pytest.param(dict.fromkeys, id="SETITEMS"),
        pytest.param(set, id="ADDITEMS"),
        pytest.param(frozenset, id="FROZENSET"),
    ],
)
def test_the_unpickler_in_python_has_new_keys_on_its_stack(collect: Any) -> None:
    points = [Point(x, 0) for x in range(1000)]  # a full batch, so that the next key comes alone
    with pytest.raises(Mismatch, match="would both become"):
        load_changed(collect([*points, Point(0, 1)]), Point, NarrowPoint)


def test_the_memo_of_an_unpickler_has_all_functions_that_it_has_made() -> None:
    unpickler: Any = pickle.Unpickler(BytesIO(cloudpickle.dumps([lambda: 1])))
    (function,) = unpickler.load()
    assert function in unpickler.memo.copy().values()


def test_reconstructor_makes_an_instance_without_the_new_of_its_class() -> None:
    packed = pack(Cents(3), reduce=reduce_converted)
    assert by_value.unpack(packed) == 300
    assert repr(load_without_code(packed, None)) == "Cents(300)"


def test_pickling_an_instance_adds_only_slotnames_to_its_class() -> None:
    class Fresh:
        pass

    before = fingerprint(Fresh)
    pack(Fresh())
    assert fingerprint(Fresh) == before


def test_reducer_override_is_asked_about_all_but_plain_values() -> None:
    assert plain_pickle([None, True, 1, 1.5, "a", b"a", (1,), {1: 2}, {1}, frozenset([1])])
    for other in (Point(1, 2), Cents(1), OrderedDict(), int, len):
        assert plain_pickle([other]) is None


def test_a_dispatch_table_can_add_its_entries_when_they_are_missed() -> None:
    pickler = pickle.Pickler(BytesIO(), 5)
    pickler.dispatch_table = reducers = _Reducers()
    pickler.dump(CallResult._make(CallResult._fields))
    assert CallResult in reducers


def test_the_items_of_a_reduction_are_read_after_its_arguments_were_written() -> None:
    page = _FreedWhenWritten(b"page")
    assert pickle.loads(pickle.dumps(page, 5)) == b"page"
    with pytest.raises(ValueError, match="released"):
        page._buffer.raw()


def test_a_long_pickle_is_written_piece_by_piece() -> None:
    sink = PickleSink()
    seal_into(sink, list(range(100_000)))
    assert max(map(len, sink.pieces)) < len(sink.getvalue()) / 2


def test_a_pickle_can_be_recognised_by_its_opcodes() -> None:
    packed = pickle.dumps(("registry", "deploy"), 5)
    assert packed.startswith(pickle.PROTO) and packed.endswith(pickle.STOP)
    assert may_deploy(packed)


# -- cloudpickle ----------------------------------------------------------------------------------


@pytest.fixture(params=[cloudpickle, ray.cloudpickle], ids=lambda module: module.__name__)
def pickling(request: pytest.FixtureRequest) -> Iterator[Any]:
    """Each copy of cloudpickle, as the one that the package uses."""
    before = reducer._pickling
    reducer.use_cloudpickle(request.param)
    yield request.param
    reducer.use_cloudpickle(before)


SHOP = """
import enum
import internals_shop as itself

price = 1

def get_price():
    return price

class Sale:
    def price_after_change(self):
        itself.price = 2
        return get_price()

class Order:
    class Line:
        __slots__ = ("__count", "article")

        def __init__(self):
            self.__count = 1

class Cart:
    def import_later(self):
        def inner():
            import internals_shop
            return internals_shop
        return inner()

class Tagged:
    __slots__ = ("tag",)

class State(enum.Enum):
    OPEN = 1
    NEW = 1

    def describe(self):
        return self.text

State.OPEN.text = "open"
"""


@pytest.fixture
def shop(pickling: Any, monkeypatch: pytest.MonkeyPatch) -> Any:
    """A user's module. It is a new one each time, since the pickles of classes are cached."""
    module = ModuleType("internals_shop")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec(compile(SHOP, "shop.py", "exec", dont_inherit=True), vars(module))
    return module


def on_host(cls: type, table: ClassTable | None = None) -> Any:
    """The class as a host loads it."""
    packed = by_value.pack_for_hosts([cls], BytesIO(), lambda _: None)
    return (table or ClassTable((), pytest.fail)).load(packed)


CLASS_AND_ENUM = pytest.mark.parametrize("name", ["Cart", "State"])


@CLASS_AND_ENUM
def test_the_arguments_of_a_skeleton_have_its_name(shop: Any, name: str) -> None:
    loader = ClassLoader(pack_class(getattr(shop, name)), lambda _: None)
    loader.load()
    assert list(loader.lookups) == [(shop.__name__, name)]


@CLASS_AND_ENUM
def test_a_skeleton_without_its_id_is_a_new_class(shop: Any, name: str) -> None:
    cls = getattr(shop, name)
    assert load_class(pack_class(cls)) is not cls


@CLASS_AND_ENUM
def test_only_class_setstate_gives_a_skeleton_its_attributes(shop: Any, name: str) -> None:
    cls = getattr(shop, name)
    cls.version = "old"
    packed = pack_class(cls)
    cls.version = "new"
    assert load_class(packed).version == "old"
    assert load_class(packed, {key_of(cls): cls}.get).version == "new"


def test_ray_knows_a_class_by_the_id_that_its_host_gives_it(shop: Any) -> None:
    packed = by_value.pack_for_hosts([shop.Cart], BytesIO(), lambda _: None)

    def load(identity: bytes) -> Any:
        return ClassTable((), pytest.fail).load(packed, RayIds(identity))

    sent = ray.cloudpickle.dumps(load(b"version 1"))
    on_next_host, other = load(b"version 1"), load(b"version 2")
    assert pickle.loads(sent) is on_next_host
    assert pickle.loads(ray.cloudpickle.dumps(other)) is other


class DerivedPoint(Point):
    pass


@pytest.mark.usefixtures("pickling")
@pytest.mark.parametrize("cls", [Size, DerivedPoint, Colour])
def test_the_pickle_of_a_class_shows_its_fields_bases_and_members(cls: type) -> None:
    assert layouts_in(pack_class(cls, BytesIO()))[key_of(cls)] == layout_of(cls)


@pytest.mark.parametrize("name", ["get_price", "Tagged", "State"])
def test_the_functions_that_make_code_start_with_make(shop: Any, pickling: Any, name: str) -> None:
    with reducer._by_value():
        make, *_ = pickling.Pickler(BytesIO()).reducer_override(getattr(shop, name))
    assert by_value.makes_code(make.__module__, make.__name__)


def test_a_function_comes_from_make_function_and_function_setstate(shop: Any) -> None:
    packed = pack_function(shop.get_price)
    shop.price = 2
    loaded = StateLoader(Catalogue({}), named_functions([shop.get_price]).get).load(packed)
    assert loaded is shop.get_price
    assert loaded() == 2, "the deployed function keeps its variables"
    assert repr(load_without_code(packed, None)) == "<function>"


def test_a_function_can_be_made_with_other_builtins(shop: Any) -> None:
    table = ClassTable((), pytest.fail)
    cart = on_host(shop.Cart, table)
    assert cart.import_later.__builtins__ is table.builtins
    assert cart().import_later().Cart is cart


def test_a_module_and_its_functions_can_be_given_the_same_variables(shop: Any) -> None:
    assert on_host(shop.Sale)().price_after_change() == 2
    assert shop.price == 1


def test_the_reduction_of_a_class_can_be_given_its_full_name_and_lose_slots(shop: Any) -> None:
    line = on_host(shop.Order.Line)
    assert line.__qualname__ == "Order.Line"
    assert line()._Line__count == 1


def test_the_second_part_of_a_class_state_is_free_for_the_rest_of_an_enum(shop: Any) -> None:
    state = on_host(shop.State)
    assert state["NEW"] is state.NEW is state.OPEN
    assert state.OPEN.describe() == "open"


def test_the_reduction_of_code_can_be_given_its_file_name(shop: Any) -> None:
    assert load_class(pack_class(shop.Cart)).import_later.__code__.co_filename == "shop.py"


def test_a_loaded_class_keeps_the_values_of_its_slots_in_a_dict(shop: Any) -> None:
    tagged = load_class(pack_class(shop.Tagged))()
    tagged.tag = "new"
    assert vars(tagged) == {"tag": "new"}
    assert reduce_slotted(tagged)[2] == (None, {"tag": "new"})


def test_the_modules_that_are_pickled_by_value_can_be_listed(shop: Any, pickling: Any) -> None:
    pickling.register_pickle_by_value(shop)
    try:
        pack_class(shop.Cart)
    finally:
        pickling.unregister_pickle_by_value(shop)  # raises if the package has undone the choice


@pytest.mark.parametrize(
    "hide",
    [
        pytest.param(lambda shop: setattr(shop.get_price, "__qualname__", "other"), id="renamed"),
        pytest.param(lambda shop: sys.modules.pop(shop.__name__), id="not imported"),
    ],
)
def test_only_what_is_found_by_its_name_is_pickled_by_name(
    shop: Any, pickling: Any, hide: Callable[[Any], object]
) -> None:
    assert pickle.loads(pickling.dumps(shop.get_price)) is shop.get_price
    hide(shop)
    copy = pickle.loads(pickling.dumps(shop.get_price))
    assert type(copy) is FunctionType and copy is not shop.get_price


def test_only_the_standard_pickle_finds_a_member_that_was_lent_its_name(
    shop: Any, pickling: Any
) -> None:
    original = shop.get_price
    deployed = FunctionType(original.__code__, {"__name__": shop.__name__, "price": 2})
    pickled_names._Names({"get_price": deployed}, is_file_in_use=False).adapt(shop)
    assert pickle.loads(pickle.dumps(deployed)) is deployed
    assert b"_make_function" in pickling.dumps(deployed)
    assert all(shop.get_price is original for _ in range(100))  # Python specializes the loop


def test_a_class_that_returns_through_rays_cloudpickle_is_the_same_class() -> None:
    class Local:
        pass

    assert serialization.pickle is ray.cloudpickle
    assert pickle.loads(ray.cloudpickle.dumps(Local)) is Local


def test_logging_makes_and_formats_records_through_its_classes(monkeypatch, capsys) -> None:
    record = logging.makeLogRecord({"msg": "made", "levelno": logging.ERROR})
    monkeypatch.setattr(logging.Logger, "makeRecord", lambda *_: record)
    monkeypatch.setattr(logging.StreamHandler, "format", lambda _, made: f"shown {made.msg}")
    logging.Logger("without handlers").error("logged")
    assert capsys.readouterr().err == "shown made\n"
    assert logging.Formatter(logging.BASIC_FORMAT)._fmt == logging.BASIC_FORMAT


@pytest.mark.parametrize("arguments", [(Fraction(1, 2), 1), (3, Fraction(1, 4))])
def test_the_arguments_of_any_count_are_found(arguments: tuple[Any, ...]) -> None:
    assert count_arguments(itertools.count(*arguments)) == arguments
