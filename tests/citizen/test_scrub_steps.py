"""The parts of a scrub that small islands do not exercise."""

import pytest

from paxos_ray.citizen.scrub_steps import Blocked, FileScrub, Superseded
from paxos_ray.core import Position
from paxos_ray.machines.stored.file_rows import Checked
from paxos_ray.storage.page_source import PageRequest
from paxos_ray.storage.scrub_record import ScrubRecord, write_record
from paxos_ray.storage.state_copy import CopyPosition
from tests.durable.erased_files import skip_delays
from tests.support.soon import until

pytestmark = pytest.mark.slow

KEY = b"\xffan erased key"


def new_scrub(voter) -> FileScrub:
    until(voter.has_answered_all)
    cut = voter.replica.applied
    until(lambda: voter.turn() and voter.state.legislator.minimum >= cut)
    return FileScrub(voter.state, voter.persistence, None, cut)


def files_with_key(voter) -> list[str]:
    return [path.name for path in voter.copy_files().iterdir() if KEY in path.read_bytes()]


def test_entries_that_a_replica_needs_are_kept(voter):
    scrub = FileScrub(voter.state, voter.persistence, None, Position(99, 0))
    with pytest.raises(Blocked, match="replica"):
        scrub.clear_log()


def test_the_kept_log_and_abandoned_copies_are_deleted(voter):
    kept_log = voter.persistence.disk.kept_log
    kept_log.limit = 1 << 20
    kept_log.set_limit = lambda _: None
    voter.add_keys(1)
    scrub = new_scrub(voter)
    kept_log.flush()
    assert kept_log.path.exists()
    voter.state.state_file.draft.path.write_bytes(KEY)
    scrub.clear_log()
    scrub.clear_rows(waits_for_copies=False)
    assert not kept_log.path.exists()
    assert files_with_key(voter) == []


def test_a_copy_in_progress_keeps_its_marks(voter):
    voter.convert()
    state_file = voter.state.state_file
    state_file._garbage._needed_after.clear()  # a new process assumes that there is a copy
    state_file.read_part(CopyPosition(), "founder")
    with pytest.raises(Blocked, match="copying"):
        new_scrub(voter).clear_rows(waits_for_copies=True)


def test_the_damage_scan_forgets_an_erased_key(voter):
    voter.convert()
    state_file = voter.state.state_file
    state_file.submit(lambda: state_file._damage_scan.step()).result()
    voter.replica.stored.damage(Checked(1, KEY + b"\0"))
    new_scrub(voter).clear_rows(waits_for_copies=False)
    assert list(state_file.path.parent.glob("*-scan"))
    assert files_with_key(voter) == []


def test_a_citizen_that_dropped_its_state_keeps_the_incoming_copy(voter, monkeypatch):
    scrub = new_scrub(voter)
    draft = voter.state.state_file.draft.path
    draft.touch()
    monkeypatch.setattr(type(voter.state.legislator), "stateful", False)
    with pytest.raises(Superseded):
        scrub.clear_rows(waits_for_copies=False)
    assert draft.exists()


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_rebuild_keeps_the_state(voter, monkeypatch, is_cancelled):
    monkeypatch.setattr("paxos_ray.storage.state_file._CANCEL_CHECK_STEPS", 500)
    voter.convert()
    scrub = new_scrub(voter)
    digest = voter.digest()
    problem = scrub.rebuild_state_file(1 << 30, lambda: is_cancelled)
    assert problem == ("rebuilding it was cancelled" if is_cancelled else None)
    restarted = voter.restart_from(voter.copy_files())  # killed before the WAL is truncated
    restarted.state.state_file.file.check_structure()
    assert restarted.digest() == voter.digest() == digest


def test_pages_of_an_old_state_file_are_not_sent(voter):
    voter.convert()
    assert voter.state.state_file.read_pages(PageRequest()) is not None
    write_record(voter.persistence.disk.file.path, ScrubRecord(is_state_file_old=True))
    restarted = voter.restart_from(voter.copy_files())
    assert restarted.state.state_file.read_pages(PageRequest()) is None


def test_a_scrub_restarts_after_a_snapshot_is_installed(voter, monkeypatch):
    """The donor may not have scrubbed the state that it sent."""
    skip_delays(monkeypatch.setattr)
    voter.convert()
    write_record(voter.persistence.disk.file.path, ScrubRecord(erased=voter.replica.applied))
    voter = voter.restart_from(voter.copy_files())
    citizen = voter.endpoints.citizen
    voter.open_session()

    def await_scrub():
        until(lambda: voter.turn() and not citizen.scrubber.is_pending)

    await_scrub()
    leftover = voter.state.state_file.draft.path
    leftover.write_bytes(KEY)
    with voter.state.lock, monkeypatch.context() as patch:
        patch.setattr(type(voter.replica), "discard", lambda _: None)  # it is also the new state
        citizen._adopt(voter.state.applied_log)
        assert citizen.scrubber.is_pending
    await_scrub()
    assert not leftover.exists()
