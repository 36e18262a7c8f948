"""Which files are enough to restart an island, and which do not belong to it."""

from pathlib import Path

import pytest

from paxos_ray import StorageError
from paxos_ray.core import Government, Legislator, Position
from paxos_ray.storage.file import CitizenFile, FileOwner
from paxos_ray.storage.inventory import (
    StoredCitizen,
    distinct_files,
    inspect_directory,
    plan_restart,
)
from paxos_ray.storage.journal import Journal
from tests.core.harness import cookie_of, government

IN_FORCE = government("ab", "c", "d", number=7)
TOP = Position(7, 3)


def file(id: str, *governments: Government, **fields: object) -> StoredCitizen:
    known = {"republic": "rome", "cookie": cookie_of(id), "island": "shop", "node": "n"}
    place = {"id": id, "top": TOP, "reach": TOP, "governments": governments or (IN_FORCE,)}
    return StoredCitizen(f"/{id}", 1, **{**known, **place, **fields})  # type: ignore[arg-type]


def test_a_majority_of_the_voters_is_enough() -> None:
    found = plan_restart("shop", [file("a"), file("c"), file("d")])
    assert found is not None and found.enough
    assert [each.id for each in found.returning] == ["a", "c", "d"]
    assert found.missing == ("b",)
    short = plan_restart("shop", [file("a"), file("d")])
    assert short is not None and not short.enough and short.missing == ("b", "c")


def test_a_pending_change_needs_a_majority_of_its_own() -> None:
    pending = government("ade", "bc", number=8)
    found = plan_restart("shop", [file("a", IN_FORCE, pending), file("b"), file("c")])
    assert found is not None and found.enough and found.missing == ("d", "e")
    found = plan_restart("shop", [file("a", IN_FORCE, pending), file("b")])
    assert found is not None and not found.enough


def test_a_file_that_was_copied_back_counts_as_missing() -> None:
    """All of the majority have accepted what is committed."""
    old = file("b", top=Position(7, 1), reach=Position(7, 1))
    found = plan_restart("shop", [file("a"), old, file("c")])
    assert found is not None and found.enough
    assert found.missing == ("b",) and found.stale == (old,)
    late = file("c", top=Position(7, 1), reach=Position(7, 1))  # it accepts nothing
    found = plan_restart("shop", [file("a"), late])
    assert found is not None and found.enough


def test_citizens_that_were_removed_and_earlier_islands_are_stale() -> None:
    removed, before = file("x"), file("b", republic="rome")
    own = [file(id, republic="rome+1-heir") for id in "ab"]
    found = plan_restart("shop", [removed, before, *own])
    assert found is not None and found.republic == "rome+1-heir"
    assert found.stale == (removed, before)


def test_files_of_two_islands_are_not_mixed() -> None:
    with pytest.raises(StorageError, match="2 islands that were named 'shop'"):
        plan_restart("shop", [file("a"), file("b", republic="carthage")])


def test_files_that_cannot_be_used_are_not_taken_for_a_new_island() -> None:
    assert plan_restart("shop", []) is None
    with pytest.raises(StorageError, match="/a on node n: damaged"):
        plan_restart("shop", [file("a", problem="damaged")])


def test_files_on_a_shared_disk_are_spread_over_its_nodes() -> None:
    seen = [file(id, node=node) for node in "mn" for id in "abcd"]
    assert [(each.id, each.node) for each in distinct_files(seen)] == [
        *zip("abcd", "mnmn", strict=True)
    ]


def test_a_recovery_that_stopped_before_storing_the_state_is_skipped(
    tmp_path: Path,
) -> None:
    heir, founder = "rome+1-heir", Legislator("founder")
    founder.refound(0, heir, {}, TOP, 0, 1_000_000)
    own = CitizenFile(tmp_path / "f.citizen", FileOwner("founder", heir, heir, "shop", b"", b""))
    own.write([Journal().follow(founder)])
    own.close()
    found = plan_restart("shop", [file("a"), *inspect_directory(str(tmp_path), False).citizens])
    assert found is not None and found.republic == "rome" and not found.stale
    with pytest.raises(StorageError, match="ended before the state was stored"):
        plan_restart("shop", inspect_directory(str(tmp_path), False).citizens)

    own = CitizenFile(own.path)
    assert own.adopt(own.begin_checkpoint(), founder.log.top, TOP)
    own.close()
    found = plan_restart("shop", [file("a"), *inspect_directory(str(tmp_path), False).citizens])
    assert found is not None and found.republic == heir
