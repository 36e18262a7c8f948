"""Which code a run has, and for how long the store keeps that code."""

from contextlib import nullcontext

import pytest

from paxos_ray.machines.actors.schema.answers import LoadedActor
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.run_rows import (
    COMPLETED,
    CONTINUED,
    FAILED,
    MOVE,
    PAUSED,
    QUEUED,
    RESUME_RUN,
    RUNNING,
    WAITING,
    RunVersion,
)
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.errors import AlreadyDeployed, UnknownMethod, UnknownObject, WrongRunState
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import REGISTRY
from tests.machines.actors.methods.played import CODE, Run

PINNED = 1, True, False, ""


def has_code(group, version):
    try:
        return group.ask("deployment_of", version)["version"] == version
    except UnknownObject:
        return False


def test_the_report_of_a_host_that_has_not_known_of_a_pin_does_not_undo_it(group):
    run = group.begin("a")
    group.upgrade()
    assert run.change("pin_run") == 1
    assert run.to(WAITING, version=tuple(RunVersion(2))).version.is_pinned
    assert run.to(WAITING, version=tuple(RunVersion(misfit="late"))).version == RunVersion(2, True)


@pytest.mark.parametrize(
    ("report", "expected"),
    [
        (RunVersion(2), RunVersion(2)),
        (RunVersion(2, True), RunVersion(2, True)),
        (RunVersion(misfit="a step"), RunVersion(1, True, misfit="a step")),
    ],
)
def test_a_run_that_is_to_move_gets_what_its_host_reports(group, report, expected):
    run = group.begin("a").to(WAITING, version=PINNED)
    ended = group.begin("b").to(FAILED)
    group.upgrade()
    current = group.begin("c")
    group.change("move_runs", [("sa", "gone"), ended.name, current.name, run.name, run.name])
    assert (run.mail, ended.mail, current.mail) == ([(RESUME_RUN, MOVE)], [], [])
    assert run.to(WAITING, version=tuple(report)).version == expected
    assert has_code(group, 1) == (expected.version == 1)


def test_a_pin_ends_a_move_and_resumes_only_a_paused_run(group):
    run = group.start("a")
    with pytest.raises(WrongRunState, match="cannot be pinned"):
        run.change("pin_run")
    run.begin(WAITING)
    group.upgrade()
    group.change("move_runs", [run.name])
    group.take_mail("sa")
    run.change("pin_run")
    assert (run.version, run.mail) == (PINNED, [])
    run.to(PAUSED).change("pin_run")
    assert run.mail == [(RESUME_RUN, b"")]
    assert group.summary("is_paused_pinned")
    assert not run.to(CONTINUED).version.is_pinned


def test_code_stays_for_open_runs_and_for_pinned_ones_that_have_failed(group):
    group.commit("sa", states=[("sa", b"state", 1, b"")])
    pinned = [group.begin("a", id).to(FAILED, version=PINNED) for id in "12"]
    other = group.begin("b")
    group.upgrade()
    assert group.summary("versions") == {1: (1, 2)}
    other.to(FAILED)
    assert group.summary("versions") == {1: (0, 2)}
    for run in pinned:
        assert has_code(group, 1) and run.dependencies.may_move
        assert LoadedActor(*group.fetch("state and failure", "sa")).has_failed_run
        assert group.fetch("state", "sa") == (b"state", 1, b"")
        run.change("delete_run")
    assert not (has_code(group, 1) or group.summary("versions") or other.dependencies.may_move)
    assert group.fetch("state and failure", "sa") == (b"state", 1, b"")


def test_a_run_starts_with_the_code_of_its_host(group):
    assert not group.fetch("outdated", 0)
    group.deploy()
    assert group.fetch("outdated", 0)
    assert group.begin("a").version == RunVersion(1)
    group.change("join", "jobs-2", 2, "node", 1)
    assert group.begin("b").version == RunVersion(1)


@pytest.mark.parametrize("state", [FAILED, PAUSED])
def test_a_retry_says_which_code_the_run_gets(group, state):
    staying, moving, current = (group.begin(key).to(state, version=PINNED) for key in "abc")
    loose = group.begin("d").to(state)
    assert not current.dependencies.may_move
    assert current.change("retry_run") == 1
    group.upgrade()
    assert staying.change("retry_for", None, False, None) == 1
    assert moving.change("retry_run") == 0
    assert loose.change("retry_run") == (2 if state == FAILED else None)
    assert [run.version.is_moving for run in (staying, moving, loose)] == [False, True, False]


def test_only_a_pinned_run_is_retried_after_its_method_is_gone(group):
    pinned, by_handler = (group.begin(key).to(FAILED, version=PINNED) for key in "ab")
    loose = group.begin("c").to(FAILED)
    group.upgrade(workflows=[])
    assert pinned.change("retry_run_with", b"options") == 0
    by_handler.change("retry_if_failed", b"options")
    assert (by_handler.state, by_handler.version) == (QUEUED, PINNED)
    with pytest.raises(UnknownMethod):
        loose.change("retry_run")
    loose.change("retry_if_failed", b"")
    assert loose.state == FAILED


def test_runs_from_before_the_feature_have_the_code_of_that_time(new_group):
    group = new_group(level=Feature.PINNED_RUNS - 1)
    first, second = group.begin("a"), group.begin("b")
    assert group.begin("c").to(FAILED).change("retry_run") is None
    group.upgrade()
    group.raise_level(Feature.PINNED_RUNS)
    assert group.summary("versions") == {2: (2, 0)}
    assert first.change("pin_run") == 2
    group.upgrade()
    first.to(COMPLETED)
    assert (second.version, group.summary("versions")) == (RunVersion(2), {2: (1, 0)})
    assert [has_code(group, version) for version in (1, 2, 3)] == [False, True, True]


def test_a_host_gets_the_version_and_the_tenant_of_a_journal_only_if_they_matter(group):
    def fetch(run, later=0):
        _, epoch = group.fetch("epoch", slot_of(run.key))
        return group.fetch("journal and version", run.key, epoch + later, run.id, 0)

    run = group.begin("a")
    assert fetch(run)[4:] == ([b"begun"],)
    assert fetch(run, later=-1) is fetch(run, later=1) is None
    assert fetch(Run(group, "sa", "new")) == ("", QUEUED, 0, 0, [])
    assert fetch(group.begin("b", attributes=("t", None, None)))[5:] == (RunVersion(), "t")
    group.upgrade()
    assert fetch(run)[5:] == (RunVersion(1),)


def test_only_started_runs_are_resumed(group):
    runs = [group.begin(state).to(state) for state in (RUNNING, PAUSED, WAITING, FAILED)]
    group.replace_host()
    assert [len(run.mail) for run in runs] == [1, 1, 0, 0]
    group.change("resume_runs", [("sa", "gone"), *(run.name for run in runs)])
    assert [len(run.mail) for run in runs] == [2, 2, 1, 0]


def upload(group, digest, *children):
    piece = digest, bytes.fromhex("".join(children)), b"data"
    value_of(*group.shop.send((REGISTRY, "upload", (group.name, [piece]))))


def test_files_stay_for_as_long_as_any_version_needs_them(group):
    digests = first, second, shared, own = [letter * 64 for letter in "abcd"]
    upload(group, first, own, shared, shared)
    upload(group, shared)
    with pytest.raises(AlreadyDeployed, match="lacks some files"):
        group.deploy(source={"code": [first]})
    upload(group, own)
    upload(group, second, shared)
    with pytest.raises(AlreadyDeployed, match="another program"):
        group.change("deploy", "jobs", 7, CODE | {"source": {"code": [first]}}, 1)
    assert group.ask("missing_pieces", digests) == digests
    group.upgrade(source={"code": [first]})
    assert group.summary("size") == 3 * (400 + 4) + 3 * 32
    run = group.begin("a")
    group.upgrade(source={"code": [second]})
    assert group.summary("source") == second
    assert group.shop.replica.due() == group.shop.session_deadline
    assert group.ask("pieces", [own, second]) == [(b"", b"data"), (bytes.fromhex(shared), b"data")]
    run.begin(COMPLETED).change("delete_run")
    assert group.ask("missing_pieces", digests) == [first, own]
    with pytest.raises(UnknownObject, match="no longer have the files"):
        group.ask("pieces", [own])
    group.upgrade()
    assert group.summary("size") == 0


@pytest.mark.parametrize("late_ms", [0, 1])
def test_an_upload_waits_ten_minutes_for_its_deployment(group, late_ms):
    group.wait(77)
    upload(group, "a" * 64)
    group.wait(599_999 + late_ms)
    with pytest.raises(AlreadyDeployed) if late_ms else nullcontext():
        group.deploy(source={"code": ["a" * 64]})
    assert group.shop.replica.due() == group.shop.session_deadline


def test_below_its_level_a_source_is_a_field_like_any_other(new_group):
    group = new_group(level=Feature.SOURCE - 1, source={"code": ["a" * 64]})
    assert group.summary("settled")
