"""Rules for real files, which simulated disks do not model.

Each rule is broken on purpose, and an ordinary test must detect the bug.
"""

import inspect
import runpy
from pathlib import Path

import pytest

from paxos_ray.citizen.citizen import Citizen
from paxos_ray.citizen.scrubber import Scrubber
from paxos_ray.island.archives import access
from paxos_ray.storage import inventory
from paxos_ray.storage.disk import Disk
from paxos_ray.storage.file import CitizenFile
from tests.citizen.conftest import voter as voter
from tests.core.harness import plant

TESTS = Path(__file__).parents[1]

SCRUB_TEST = "citizen/test_scrub_steps::test_a_scrub_restarts_after_a_snapshot_is_installed"

BUGS = {
    "two processes use one file": (
        (CitizenFile, "_open", "locking_mode = EXCLUSIVE", "locking_mode = NORMAL"),
        "storage/test_file::test_a_file_that_cannot_be_used_says_why",
    ),
    "a citizen writes to a file that was replaced": (
        (CitizenFile, "_check_name", "!= self._inode", "is None"),
        "storage/test_file::test_a_file_that_is_replaced_or_gone_takes_nothing_more",
    ),
    "a citizen goes on after a failed write": (
        (Disk, "_guarded", "self._on_failure(error)", "pass"),
        "storage/test_disk::test_a_failed_write_stops_the_citizen_without_a_reply",
    ),
    "a file that was copied back has a vote": (
        (inventory, "_is_old_copy", "file.reach < top", "False"),
        "storage/test_inventory::test_a_file_that_was_copied_back_counts_as_missing",
    ),
    "an island starts with the files of a minority": (
        (inventory, "plan_restart", "can_elect(governments, returning_ids)", "True"),
        "storage/test_inventory::test_a_majority_of_the_voters_is_enough",
    ),
    "a restart overlooks a pending change": (
        (
            inventory,
            "plan_restart",
            "can_elect(governments, returning_ids)",
            "can_elect(governments[:1], returning_ids)",
        ),
        "storage/test_inventory::test_a_pending_change_needs_a_majority_of_its_own",
    ),
    "the island before a recovery starts again": (
        (inventory, "plan_restart", "max(recovery_count(", "min(recovery_count("),
        "storage/test_inventory::test_citizens_that_were_removed_and_earlier_islands_are_stale",
    ),
    "a recovery counts before its state is stored": (
        (inventory, "describe_file", "_lacks_inherited_state(head)", "False"),
        "storage/test_inventory::test_a_recovery_that_stopped_before_storing_the_state_is_skipped",
    ),
    "a restore takes over an archive that has a log": (
        (access, "are_unfinished", "file.kind != LOG", "True"),
        "storage/test_unfinished_restores::test_a_log_file_outweighs_a_leftover_marker",
    ),
    "the scrubber is not told of a snapshot": (
        (Citizen, "_adopt", "self.scrubber.on_installed()", "pass"),
        SCRUB_TEST,
    ),
    "a donor's state counts as scrubbed": (
        (Scrubber, "on_installed", "scrubbed=NOTHING", ""),
        SCRUB_TEST,
    ),
    "a scrub after a snapshot clears nothing": (
        (Scrubber, "on_installed", "self._cleared = NOTHING", "pass"),
        SCRUB_TEST,
    ),
}


@pytest.mark.parametrize("name", BUGS)
def test_a_broken_rule_is_noticed(name, monkeypatch, request):
    bug, test_id = BUGS[name]
    plant(monkeypatch, *bug)
    file, function = test_id.split("::")
    test = runpy.run_path(str(TESTS / f"{file}.py"))[function]  # its imports now pick up the bug
    arguments = [*map(request.getfixturevalue, inspect.signature(test).parameters)]
    with pytest.raises((AssertionError, pytest.fail.Exception)):
        test(*arguments)
