"""Damages the real files of a crashed citizen, once for each seed. The citizen must then refuse to
start, or each of its reads and copies must be right or fail.

python -m tests.storage.drawn_damage FIRST END [--lost-writes]

With `--lost-writes`, one page of the state file is from the previous checkpoint.
"""

import gc
import logging
import os
import shutil
import sys
import traceback
from collections import Counter
from enum import IntEnum
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import pytest

from paxos_ray import StorageError
from paxos_ray.storage import state_copy
from paxos_ray.storage.copy_totals import check_totals
from paxos_ray.storage.disk import Disk
from paxos_ray.storage.page_copy import PageDraft
from paxos_ray.storage.page_source import PAGE_BYTES, PageRequest
from paxos_ray.storage.state_file import SqliteStateFile
from tests.citizen.only_voter import OnlyVoter, do_without_ray
from tests.storage.formats import databases_in, flip

SECTOR_BYTES = 512
SUFFIXES = ".citizen", ".citizen-wal", ".citizen-state", ".citizen-state-wal", ".citizen-state-sums"


class Verdict(IntEnum):
    """The exit code of the process that has tried one damage."""

    HARMLESS = 0
    WRONG = 1
    NO_START = 2
    NOTICED = 3  # by a read or a copy


def rows_in(file):
    return dict(file.scan(b"", b"\xff", False, sys.maxsize).rows)


def copy_rows(file):
    copy = SqliteStateFile(file.path.with_name("rows"), create=True, sync=False)
    while not state_copy.is_up_to_date(file, position := state_copy.position_of(copy)):
        state_copy.write_part(copy, state_copy.read_part(file, position))
    check_totals(copy)
    return rows_in(copy)


def copy_pages(file):
    target = file.path.with_name("pages")
    draft = PageDraft(target, sync=False)
    draft.begin("donor", SqliteStateFile(target.with_name("model"), create=True, sync=False))
    file.truncate_wal()
    part = file.pages.read(PageRequest())
    while part.ticket:
        part = file.pages.read(draft.request_after(part))
        draft.write(part)
    draft.finish()
    return rows_in(SqliteStateFile(target, sync=False))


class Crashed:
    """The files of a citizen with three checkpoints and later calls. Unless the last checkpoint
    `is_moved` into the state file, only the journal has its rows."""

    def __init__(self, folder, is_moved):
        voter = OnlyVoter(folder, [])
        voter.convert()
        file = voter.state.state_file.file
        if not is_moved:
            file.truncate_wal = lambda: None
        for _ in range(2):
            self.earlier = file.path.read_bytes()
            voter.add_keys(3)
            voter.endpoints.save()
        self.rows = rows_in(file)
        content = file.path.read_bytes()
        assert all(key in content for key in self.rows) == is_moved
        voter.add_keys(2)
        assert voter.has_answered_all()
        voter.persistence.disk.flush()
        self.digest = voter.digest()
        self.folder = voter.copy_files()

    def damage(self, folder, random):
        (path,) = folder.glob(f"*{random.choice(SUFFIXES)}")
        offset = random.randrange(path.stat().st_size)
        kind = random.choice(("bit", "sector", "truncation"))
        if kind == "bit":
            flip(path, offset, 1 << random.randrange(8))
        elif kind == "truncation":
            os.truncate(path, offset - offset % random.choice((1, PAGE_BYTES)))
        else:
            size = random.choice((SECTOR_BYTES, PAGE_BYTES))
            with path.open("r+b") as file:
                file.seek(offset - offset % size)
                file.write(random.choice((bytes, random.randbytes))(size))
        return path.suffix

    def lose_a_write(self, folder, random):
        _, path = databases_in(folder)
        with path.open("r+b") as file:
            offset = file.seek(random.randrange(0, len(self.earlier), PAGE_BYTES))
            file.write(self.earlier[offset : offset + PAGE_BYTES])
        return path.suffix

    def judge(self, folder):
        try:
            voter = OnlyVoter(folder, [], returns=True)
        except StorageError:
            return Verdict.NO_START
        assert voter.digest() == self.digest
        file = voter.state.state_file.file
        verdict = Verdict.HARMLESS
        for key, value in self.rows.items():
            try:
                found = file.get([key])
            except StorageError:
                verdict = max(verdict, Verdict.NOTICED)
                continue
            assert found == {key: value}
        for copy in (copy_rows, copy_pages):
            try:
                assert copy(file) == self.rows
            except StorageError:
                verdict = max(verdict, Verdict.NOTICED)
        return verdict

    def judge_in_a_fork(self, folder):
        if child := os.fork():
            return Verdict(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
        try:
            os._exit(self.judge(folder))
        except BaseException:  # noqa: BLE001 - the child must not return
            traceback.print_exc()
            os._exit(Verdict.WRONG)


def main(first, end, *options):
    loses_writes = "--lost-writes" in options
    patch = pytest.MonkeyPatch()
    do_without_ray(patch)
    patch.setattr(Disk, "_run_background", lambda _: None)
    patch.setattr("paxos_ray.citizen.state_file.OwnStateFile._purge", lambda _: 3_600)
    patch.setattr("paxos_ray.citizen.state_file._FIRST_DAMAGE_SCAN_S", 86_400)
    patch.setattr("paxos_ray.serving.applied_log.end_process", lambda: os._exit(Verdict.NOTICED))
    logging.disable()
    counts = Counter()
    wrong = []
    with TemporaryDirectory() as work:
        crashed = Crashed(Path(work, "files"), is_moved=loses_writes)
        gc.freeze()
        intact = shutil.copytree(crashed.folder, Path(work, "intact"))
        assert crashed.judge_in_a_fork(intact) == Verdict.HARMLESS
        damage = crashed.lose_a_write if loses_writes else crashed.damage
        for seed in range(int(first), int(end)):
            folder = shutil.copytree(crashed.folder, Path(work, "damaged"))
            suffix = damage(folder, Random(seed))
            verdict = crashed.judge_in_a_fork(folder)
            counts[suffix, verdict.name] += 1
            if verdict == Verdict.WRONG:
                wrong.append(seed)
            shutil.rmtree(folder)
    for (suffix, name), count in sorted(counts.items()):
        sys.stdout.write(f"{suffix:20}{name.lower():12}{count:6}\n")
    if wrong:
        sys.exit(f"wrong answers or copies with the seeds {wrong}")


if __name__ == "__main__":
    main(*sys.argv[1:])
