"""The log as a stream, on a real Ray: in order, without a gap, each entry once."""

import asyncio
import os
import pickle
import signal
import threading
import uuid
from collections.abc import Iterator

import pytest
import ray

import paxos_ray
from paxos_ray import (
    EntryGone,
    InvalidArgument,
    Island,
    Limits,
    LogEntry,
    Position,
    Stream,
    TimedOut,
    launch,
)
from tests.support.soon import SOON_S, await_status, is_whole

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]


@pytest.fixture(scope="module")
def island(cluster: str) -> Iterator[Island]:
    """An island of three citizens without failures, which writes no entries by itself."""
    island = launch(f"read-{uuid.uuid4().hex[:8]}", audit_s=0, session_ms=10**8)
    yield island
    island.shutdown()


def counter_name() -> str:
    return uuid.uuid4().hex


def values_of(
    stream: Iterator[LogEntry], name: str, last: int, values: list[int] | None = None
) -> list[int]:
    """Read results of operations on the counter `name`, until one is `last`. Returns all of
    them."""
    values = [] if values is None else values
    for entry in stream:
        values += [operation.value for operation in entry.operations if operation.object == name]
        if values and values[-1] == last:
            return values
    raise AssertionError(f"the stream ended at {values[-1:]}")


def test_a_stream_contains_all_calls_made_after_it_started(island: Island) -> None:
    counter = island.counter(counter_name())
    counter.increment(7, timeout_s=SOON_S)
    with island.log(timeout_s=SOON_S) as stream:
        began = stream.position
        assert began is not None
        responses = [counter.increment.remote(n) for n in range(1, 50)]
        responses.append(counter.compare_and_set.remote(0, 1))
        entries = []
        while len([operation for entry in entries for operation in entry.operations]) < 50:
            entries.append(next(stream))
        assert stream.position == entries[-1].position
    operations = [operation for entry in entries for operation in entry.operations]
    assert [operation.arguments for operation in operations] == [
        *((n,) for n in range(1, 50)),
        (0, 1),
    ]
    assert [operation.value for operation in operations] == [
        response.result(SOON_S) for response in responses
    ]
    assert {(operation.object, operation.error) for operation in operations} == {
        (counter.name, None)
    }
    positions = [began, *(entry.position for entry in entries)]
    assert positions == sorted(set(positions))
    assert all(entry.session for entry in entries if entry.operations)
    stamps = [entry.stamp_ms for entry in entries]
    assert stamps == sorted(stamps)


def test_a_stream_continues_from_the_position_of_another(island: Island) -> None:
    counter = island.counter(counter_name())
    with island.log(timeout_s=SOON_S) as stream:
        for _ in range(20):
            counter.increment(1, timeout_s=SOON_S)
        first = values_of(stream, counter.name, 5)
        since = stream.position
    again = values_of(island.log(since, timeout_s=SOON_S), counter.name, 20)
    assert first + again == list(range(1, 21))


def test_several_streams_are_read_independently_in_threads_and_in_a_loop(island: Island) -> None:
    counter = island.counter(counter_name())
    read: dict[int, list[int]] = {}

    async def follow(number: int) -> None:
        values: list[int] = []
        async with island.log(timeout_s=SOON_S) as stream:
            standing[number].set()
            async for entry in stream:
                values += [
                    operation.value
                    for operation in entry.operations
                    if operation.object == counter.name
                ]
                if 300 in values:
                    break
        read[number] = values

    async def both() -> None:
        await asyncio.gather(follow(0), follow(1))

    def read_in_thread() -> None:
        with island.log(timeout_s=SOON_S) as stream:
            standing[2].set()
            read[2] = values_of(stream, counter.name, 300)

    standing = [threading.Event() for _ in range(3)]
    readers = [
        threading.Thread(target=lambda: asyncio.run(both())),
        threading.Thread(target=read_in_thread),
    ]
    for reader in readers:
        reader.start()
    assert all(event.wait(SOON_S) for event in standing)
    for _ in range(300):
        counter.increment.remote(1)
    for reader in readers:
        reader.join(SOON_S)
    assert read == {number: list(range(1, 301)) for number in range(3)}


def test_a_stream_has_all_entries_and_governments_though_citizens_die(name: str) -> None:
    """The leader and the citizen that is read from are killed, then the island shrinks. Meanwhile a
    client writes."""
    island = launch(name, citizens=5)
    counter = island.counter("sold")
    with island.log(timeout_s=SOON_S) as stream:
        values, governments, writes = [], [], 0

        def write_and_read(count: int) -> None:
            nonlocal writes
            writes += count
            for _ in range(count):
                counter.increment.remote(1)
            while len(values) < writes:
                entry = next(stream)
                values.extend(operation.value for operation in entry.operations)
                if entry.government is not None:
                    governments.append(entry.government)

        write_and_read(50)
        for _ in range(2):
            status = island.status()
            reading = stream._reader.cursor.citizen
            victims = {status.leader_pid, *(c.pid for c in status.citizens if c.id == reading)}
            counter.increment.remote(1)
            writes += 1
            for victim in victims:
                assert victim is not None
                os.kill(victim, signal.SIGKILL)
            write_and_read(50)
            await_status(island, is_whole)
        island.scale(3, timeout_s=SOON_S)
        write_and_read(50)
        assert values == list(range(1, writes + 1))
        numbers = [government.number for government in governments]
        assert numbers == sorted(set(numbers))
        assert len({government.leader for government in governments}) > 1


def test_a_slow_stream_raises_after_all_entries_before_the_gap(name: str) -> None:
    limits = Limits(stream_bytes=20_000)
    island = launch(name, limits=limits, audit_s=0, session_ms=10**8)  # nothing writes by itself
    counter = island.counter("sold")
    with island.log(timeout_s=SOON_S, ahead_bytes=1_000) as stream:
        values: list[int] = []
        counter.increment(1, timeout_s=SOON_S)
        values_of(stream, "sold", 1, values)
        for _ in range(199):
            counter.increment(1, timeout_s=SOON_S)
        with pytest.raises(EntryGone) as gone:
            values_of(stream, "sold", 200, values)
    assert values == list(range(1, len(values) + 1))
    assert 0 < len(values) < 200
    error = gone.value
    assert error.wanted == stream._reader.cursor.reached < error.earliest
    assert str(error.wanted) in str(error)
    assert str(error.earliest) in str(error)
    again = pickle.loads(pickle.dumps(error))
    assert (again.wanted, again.earliest, str(again)) == (error.wanted, error.earliest, str(error))
    citizens = island.settled(timeout_s=SOON_S).citizens
    assert all(0 < (citizen.stream_weight or 0) <= limits.stream_bytes for citizen in citizens)
    with pytest.raises(EntryGone) as gone, island.log(Position(0, 0), timeout_s=SOON_S):
        pass
    assert gone.value.earliest == min(citizen.stream_from or error.wanted for citizen in citizens)
    late = values_of(island.log(gone.value.earliest, timeout_s=SOON_S), "sold", 200)
    assert late == list(range(late[0], 201))


def test_a_slow_stream_buffers_no_more_than_its_limit(island: Island) -> None:
    counter = island.counter(counter_name())
    with island.log(timeout_s=SOON_S, ahead_bytes=2_000) as stream:
        for _ in range(100):
            counter.increment(1, timeout_s=SOON_S)
        values = []
        for entry in stream:
            assert stream._reader.cursor.size <= 2_000
            values += [operation.value for operation in entry.operations]
            if len(values) == 100:
                break
    assert values == list(range(1, 101))


def test_a_stream_ends_when_the_island_is_shut_down(name: str) -> None:
    island = launch(name)
    with island.log(timeout_s=SOON_S) as stream:
        island.counter("sold").increment(5, timeout_s=SOON_S)
        threading.Thread(target=island.shutdown).start()
        entries = list(stream)
    assert [operation.value for entry in entries for operation in entry.operations] in ([5], [])
    assert stream.get() is None


def test_a_closed_stream_ends_in_threads_and_loops(island: Island) -> None:
    with island.log() as stream:
        threading.Timer(0.05, stream.close).start()
        assert list(stream) == []
    assert stream.closed
    stream.close()
    assert stream.get() is None

    async def wait() -> LogEntry | None:
        async with island.log() as other:
            asyncio.get_running_loop().call_later(0.05, other.close)
            return await other.get_async()

    assert asyncio.run(wait()) is None


def test_a_stream_can_be_used_after_a_timeout(island: Island) -> None:
    counter = island.counter(counter_name())
    with island.log() as stream:
        with pytest.raises(TimedOut, match=r"within 0\.05 s"):
            stream.get(0.05)

        async def wait() -> None:
            with pytest.raises(TimedOut):
                await stream.get_async(0.05)
            task = asyncio.create_task(stream.get_async())
            await asyncio.sleep(0)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task

        asyncio.run(wait())
        assert not stream._notifier._callbacks
        counter.increment(3, timeout_s=SOON_S)
        assert values_of(stream, counter.name, 3) == [3]


def test_a_discarded_stream_fetches_no_more(island: Island) -> None:
    counter = island.counter(counter_name())
    stream: Stream | None = island.log(timeout_s=SOON_S, ahead_bytes=1).__enter__()
    assert stream is not None
    fetching = stream._reader._fetching
    for _ in range(5):
        counter.increment(1, timeout_s=SOON_S)
    assert values_of(stream, counter.name, 1) == [1]
    assert not fetching.done()
    del stream
    assert fetching.cancelled()


def test_a_stream_respects_its_timeouts(island: Island) -> None:
    stream = island.log(timeout_s=0.05)
    with pytest.raises(TimedOut):
        stream.get()
    with pytest.raises(TimedOut):
        asyncio.run(stream.get_async())
    threading.Timer(0.2, stream.close).start()
    assert stream.get(10**400) is None


def test_invalid_arguments_of_a_stream_are_rejected(island: Island) -> None:
    for since in ("7/0", (7, 0), 7):
        with pytest.raises(InvalidArgument):
            island.log(since)  # type: ignore[arg-type]
    with pytest.raises(InvalidArgument):
        island.log(timeout_s=-1)
    with pytest.raises(InvalidArgument):
        island.log(ahead_bytes=0)
    with pytest.raises(InvalidArgument, match="99/1 is not in it"), island.log(Position(99, 1)):
        pass
    position = island.log(timeout_s=SOON_S).__enter__().position
    assert position is not None
    nowhere = Position(position.government - 1, 10**6)
    with pytest.raises(InvalidArgument, match="no log entry"):
        island.log(nowhere, timeout_s=SOON_S).get(SOON_S)
    with island.log() as stream, pytest.raises(TypeError, match="position"):
        pickle.dumps(stream)


def test_streams_work_in_tasks_and_actors(island: Island) -> None:
    counter = island.counter(counter_name())
    with island.log(timeout_s=SOON_S) as stream:
        since = stream.position

    @ray.remote(num_cpus=0)
    def task(island: Island, since: Position, name: str) -> list[int]:
        with island.log(since, timeout_s=SOON_S) as stream:
            return values_of(stream, name, 30)

    class Follower:
        async def read(self, island: str, since: Position, name: str) -> list[int]:
            values: list[int] = []
            async with paxos_ray.attach(island).log(since, timeout_s=SOON_S) as stream:
                async for entry in stream:
                    values += [
                        operation.value
                        for operation in entry.operations
                        if operation.object == name
                    ]
                    if 30 in values:
                        break
            return values

    follower = ray.remote(num_cpus=0)(Follower).remote()
    jobs = [task.remote(island, since, counter.name)]
    jobs.append(follower.read.remote(island.name, since, counter.name))
    for _ in range(30):
        counter.increment.remote(1)
    assert ray.get(jobs, timeout=SOON_S) == [list(range(1, 31))] * 2
