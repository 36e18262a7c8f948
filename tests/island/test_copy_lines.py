"""The parts of a state file go by a line, since Ray's object store would keep them for a while."""

import pytest
import ray

from paxos_ray.transport.ray_calls import named
from paxos_ray.wire.settings import CITIZEN
from tests.island.ledgers import await_state_files, launch_filled

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("cluster"),
    pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk"),
    pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens"),
]

MANY = 8
SECRET = "the secret of this test"


def watch_donor(island):
    """Make the parts of the only citizen small. Returns a function that takes the numbers of the
    parts that it has read since the last call: in all, and for requests that came by Ray."""

    def watch(actor):
        import threading

        from paxos_ray.storage import page_source, state_copy, state_transaction

        page_source.PAGES_PER_PART, state_copy.PART_BYTES = 4, 1
        state_transaction.ROWS_PER_STATEMENT = 4
        file = actor.citizen.state.state_file
        actor.parts = []

        def counted(read):
            def read_and_count(*arguments):
                actor.parts.append(not threading.current_thread().name.startswith("copy"))
                return read(*arguments)

            return read_and_count

        file.read_pages, file.read_part = counted(file.read_pages), counted(file.read_part)

    def take(actor):
        parts, actor.parts = actor.parts, []
        return len(parts), sum(parts)

    (citizen,) = island.status().citizens
    donor = named(CITIZEN + citizen.id, island.name)
    ray.get(donor.__ray_call__.remote(watch))
    return lambda: ray.get(donor.__ray_call__.remote(take))


def test_the_parts_of_a_backup_and_of_a_join_go_by_a_line(name, tmp_path):
    island, ledgers = launch_filled(name, tmp_path / "island", citizens=1, secret=SECRET)
    take_counts = watch_donor(island)
    for copy in (lambda: island.backup(tmp_path / "backup"), lambda: island.scale(2)):
        copy()
        parts, by_ray = take_counts()
        assert parts > MANY
        assert by_ray < parts / 2
    await_state_files(island)
    ledgers.check(island)
    island.shutdown()


def test_an_island_without_lines_copies_by_ray(name, tmp_path):
    island, ledgers = launch_filled(name, tmp_path, citizens=1, lines=False)
    take_counts = watch_donor(island)
    island.scale(2)
    parts, by_ray = take_counts()
    assert by_ray == parts > MANY
    await_state_files(island)
    ledgers.check(island)
    island.shutdown()
