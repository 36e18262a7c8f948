"""Programs that run with `recorder.c`. Each writes real files, and then starts from those that a
power cut before each sync could have left.

The arguments are the name of a program, and optionally a suffix of files with the weaker value of
`PRAGMA synchronous` that they get.
"""

import os
import shutil
import sys
import traceback
from pathlib import Path
from random import Random

import apsw
import pytest

from paxos_ray.storage.disk import Disk
from paxos_ray.storage.pairing import check_rows
from paxos_ray.storage.state_file import SqliteStateFile
from tests.citizen.only_voter import OnlyVoter, do_without_ray
from tests.power_cuts.disk_model import DiskModel, Kind, acknowledge, events_in
from tests.storage.formats import databases_in, has_page_sums, without_page_sums

FOLDER = Path(os.environ["RECORDED_FOLDER"])
TRACE = Path(os.environ["RECORDED_TRACE"])
CONVERTING = 1_000  # acknowledged when the pages are about to get their checksums
KEYS = [b"%d" % number for number in range(20)]


def succeeds(function, *arguments):
    """Call a function in a process that then ends without closing its files, as if it is killed."""
    if child := os.fork():
        return os.waitpid(child, 0)[1] == 0
    try:
        _open_files = function(*arguments)
        os._exit(0)
    except BaseException:  # noqa: BLE001 - the child must not return
        traceback.print_exc()
        os._exit(1)


def cut_power_everywhere(check, since=0, folder=FOLDER):
    disk = DiskModel(folder)
    random = Random(0)
    left = FOLDER.with_name("left")
    cuts = 0
    for event in events_in(TRACE):
        if event.kind != Kind.SYNC:
            disk.play(event)
        has_begun = disk.acknowledged is not None and disk.acknowledged >= since
        if event.kind in (Kind.SYNC, Kind.ACKNOWLEDGED) and has_begun:
            for share in (0, random.choice((0.5, 0.95))):
                disk.cut_power(left, lambda share=share: random.random() < share)
                if not succeeds(check, left, disk.acknowledged):
                    sys.exit(f"a power cut has lost data: see {left}")
                shutil.rmtree(left)
                cuts += 1
        if event.kind == Kind.SYNC:
            disk.play(event)
    assert cuts


def sold(voter):
    value = voter.replica.ask("sold", "value", ()).value
    return value if type(value) is int else 0  # the counter does not exist yet


def sell(voter, calls):
    voter.add_keys(calls)
    assert voter.has_answered_all()
    acknowledge(TRACE, sold(voter))


def write_citizen():
    """A whole checkpoint, the conversion, and a checkpoint of rows, with calls between them."""
    voter = OnlyVoter(FOLDER, [])
    file = voter.persistence.disk.file
    acknowledge(TRACE, 0)
    for calls in (3, 1, 1):
        assert voter.persistence._try_checkpoint()
        while file.drop_entries() or file.drop_piece(sys.maxsize):
            pass
        sell(voter, calls)
    assert voter.replica.is_in_file
    return voter


def check_citizen(folder, acknowledged):
    voter = OnlyVoter(folder, [], returns=True)
    voter.open_session()
    assert sold(voter) >= acknowledged
    assert sold(voter) == len(voter.replica._objects.keys), "the rows do not fit the head"
    check_rows(voter.persistence.disk.file)


def commit(file, version):
    with file.transaction() as transaction:
        transaction.put([(key, bytes([version]) * 1_000) for key in KEYS])
        transaction.set_head([bytes([version])])
    acknowledge(TRACE, version)


def write_state_file():
    file = SqliteStateFile(FOLDER / "a-state", create=True)
    for version in range(4):
        commit(file, version)
        file.get(KEYS)  # with a reader, the end of a transaction leaves the journal as it is
    return file


def check_state_file(folder, acknowledged):
    file = SqliteStateFile(folder / "a-state")
    file.check_structure()
    (version,) = file.head()
    assert ord(version) >= acknowledged
    assert file.get(KEYS) == dict.fromkeys(KEYS, version * 1_000)


def citizen():
    assert succeeds(write_citizen)
    cut_power_everywhere(check_citizen)


def state_file():
    assert succeeds(write_state_file)
    cut_power_everywhere(check_state_file)


def conversion():
    def write_earlier_format():
        with without_page_sums():
            return write_citizen()

    def convert():
        acknowledge(TRACE, CONVERTING)
        return OnlyVoter(FOLDER, [], returns=True)

    def check(folder, _):
        check_citizen(folder, 100)
        assert all(map(has_page_sums, databases_in(folder)))

    assert succeeds(write_earlier_format)
    assert not any(map(has_page_sums, databases_in(FOLDER)))
    assert succeeds(convert)
    cut_power_everywhere(check, since=CONVERTING)


def failed_sync_of_the_log():
    def fail():
        voter = OnlyVoter(FOLDER, [])
        os.environ["FAILING_SYNC"] = f"{voter.persistence.disk.file.path}-wal"
        sell(voter, 1)

    def go_on():
        voter = OnlyVoter(FOLDER, [], returns=True)
        voter.open_session()
        sell(voter, 2)
        return voter

    assert not succeeds(fail)
    assert succeeds(go_on)
    cut_power_everywhere(check_citizen)


def failed_sync_of_the_state_file():
    path = FOLDER / "a-state"

    def fail():
        file = SqliteStateFile(path, create=True)
        commit(file, 0)
        file.get(KEYS)
        with file.transaction() as transaction:
            transaction._db.execute("PRAGMA cache_size = 1")  # the journal begins before the fault
            transaction.put([(key, b"\1" * 1_000) for key in KEYS])
            transaction.set_head([b"\1"])
            os.environ["FAILING_SYNC"] = f"{path}-wal"

    def go_on():
        file = SqliteStateFile(path)
        assert list(file.head()) == [b"\1"]
        acknowledge(TRACE, 1)  # a citizen would now adopt this checkpoint
        return file

    assert not succeeds(fail)
    assert succeeds(go_on)
    cut_power_everywhere(check_state_file)


def failed_read():
    def fail():
        own = write_citizen().state.state_file
        with own.file.connection() as db:
            db.execute("PRAGMA shrink_memory")
        os.environ["FAILING_READ"] = str(own.path)
        own.get(KEYS)

    assert not succeeds(fail)
    assert succeeds(check_citizen, FOLDER, 100)
    assert not list(FOLDER.glob("*-suspect"))


def embedded():
    """An embedded island, through a stop and a start."""

    def write():
        island = None
        for _ in range(2):
            if island is not None:
                island.shutdown()
            island = paxos_ray.embed("shop", storage=FOLDER)
            for _ in range(2):
                acknowledge(TRACE, island.counter("sold").increment())
        return island

    def check(folder, acknowledged):
        storage = folder.with_name("storage")
        shutil.rmtree(storage, ignore_errors=True)
        shutil.copytree(folder, storage / "shop")
        sold = paxos_ray.embed("shop", storage=storage).counter("sold").value()
        assert acknowledged <= sold <= acknowledged + 1

    import paxos_ray.embedding.embed  # once for all children

    assert succeeds(write)
    cut_power_everywhere(check, folder=FOLDER / "shop")


def weaken_sync(suffix, value):
    class Weakened(apsw.Connection):
        def execute(self, statement, *values):
            if statement.startswith("PRAGMA synchronous"):
                *_, path = super().execute("PRAGMA database_list").fetchone()
                if path.endswith(suffix):
                    statement = f"PRAGMA synchronous = {value}"
            return super().execute(statement, *values)

    apsw.Connection = Weakened


def main(program, *weakness):
    patch = pytest.MonkeyPatch()
    do_without_ray(patch)
    # Without work in the background, the order of the writes is always the same.
    patch.setattr(Disk, "_run_background", lambda _: None)
    patch.setattr("paxos_ray.citizen.state_file.OwnStateFile._purge", lambda _: 3_600)
    if weakness:
        weaken_sync(*weakness)
    FOLDER.mkdir()
    globals()[program]()


if __name__ == "__main__":
    main(*sys.argv[1:])
