"""Divides the tests into the parts that the gate's steps run with `--part NAME`.

The default gate omits some slow tests, which `.ci/run all` adds. `part_of` assigns each test to
exactly one part, so no test can be missed by both. A new test belongs to its directory's part, or
otherwise to `slow`, which the default gate includes.
"""

from pathlib import Path

import pytest

TESTS = Path(__file__).resolve().parents[1]

PARTS = {
    # Tests marked `extended`, in any directory. See `quick_suite`.
    "extended": [],
    "slow": [
        # These need Ray, unlike the other tests in their directories.
        "machines/user_code/reductions/test_http_credentials.py",
        # These keep each feature of the directories in `thorough` covered, along with their
        # quick and `extended` tests.
        "citizen/object_process/test_citizens.py",
        "citizen/test_citizen.py",
        "citizen/test_persistence.py",
        "citizen/test_state_file.py",
        "cli/commands/test_islands.py",
        "cli/commands/test_lock.py",
        "cli/commands/test_runs.py",
        "cli/test_help.py",
        "cli/ui/test_actions.py",
        "cli/ui/test_overview.py",
        "coordinator/relaying/test_dead_clients.py::test_a_killed_actor_loses_its_lock",
        "durable/checking/test_run_check.py",
        "durable/code/test_migrations.py",
        "durable/reruns/test_reruns.py::test_on_a_test_island",
        "durable/reruns/test_reruns.py::test_on_ray",
        "durable/test_call_budgets.py",
        "durable/workflows/attempts/test_undo_steps.py",
        "embedding/test_kills.py",
        "embedding/test_program.py",
        "handles/test_large_map.py",
        "handles/test_log_stream.py",
        "hosting/test_detached_steps.py",
        "hosting/test_hosts.py",
        "hosting/test_limits.py",
        "hosting/test_run_values.py",
        "hosting/test_source_versions.py",
        "hosting/test_stored_actors.py",
        "island/test_archive.py::test_an_island_resumes_from_its_archive",
        "island/test_as_in_tests.py",
        "island/test_backup.py::test_a_backup_is_signed_with_the_secret",
        "island/test_events.py",
        "island/test_hold.py",
        "island/test_island.py",
        "island/test_large_values.py::test_damaged_copies_are_found_and_repaired",
        "island/test_launch.py",
        "island/test_process_imports.py",
        "island/test_quota.py",
        "island/test_ray_client.py",
        "island/test_reads.py",
        "island/test_recovery.py::test_an_island_is_recovered_from_a_single_survivor",
        "island/test_renewing.py",
        "island/test_scrubbed_files.py::test_a_shutdown_warns_of_a_pending_scrub",
        "island/test_secret.py",
        "island/test_singleton.py::test_there_is_one_and_another_takes_its_place",
        "island/test_stored.py::test_a_leader_that_loses_its_file_is_replaced",
        "island/test_survival.py",
        "remote_clients/test_child_exits.py::test_a_thread_keeps_its_lock[gateway-fork-target]",
        "remote_clients/test_processes.py",
        "remote_clients/test_tasks.py::test_a_waiting_task_lends_and_can_be_cancelled[gateway]",
        "transport/test_task_waits.py::test_a_cancelled_task_leaves_the_wait_queue",
        "transport/test_task_waits.py::test_waiting_tasks_let_their_producer_start[take]",
    ],
    # Corner cases and long generated tests of features that the default gate covers elsewhere.
    "thorough": [
        "citizen",
        "cli",
        "cli/ui/test_actions.py::test_all_actions_on_ray",
        "coordinator/relaying/test_dead_clients.py",
        "durable",
        "embedding",
        "gateway",
        "handles",
        "hosting",
        "island",
        "machines/actors/test_row_types.py",
        "mutants",
        "operations",
        "released/test_gateway_releases.py::test_other_mixes_of_releases",
        "released/test_names.py",
        "remote_clients",
        "simulator/tests/test_explore_command.py",
        "simulator/tests/test_swarm_command.py",
        "storage/test_state_file.py",
        "test_benchmarks.py",
        "test_jitter.py",
        "test_user_pages.py::test_islands_that_come_back[backups]",
        "testing/determinism/test_twice.py",
        "transport/test_task_waits.py",
    ],
    # These run in the background, where they may get almost no CPU time for minutes, so they must
    # not have timeouts.
    "simulated": [
        "coordinator/test_connected_majority.py::test_a_broken_link[3-coordinator-and-deputy]",
        "coordinator/test_connected_majority.py::test_a_broken_link[3-voter1-to-coordinator]",
        "coordinator/test_connected_majority.py::test_a_host_behind_a_broken_link"
        "[3-coordinator-and-deputy]",
        "coordinator/test_connected_majority.py::test_lost_nodes[5-coordinator-deputy]",
        "coordinator/test_connected_majority.py::test_two_losses_in_sequence[3-coordinator-seat0]",
        "coordinator/test_lost_relays.py",
        "core",
        "machines",
        "procession",
        "simulation",
        "simulator",
        "storage/test_damage.py",
    ],
    # Likewise, but only in `.ci/run all`.
    "virtual": ["coordinator/test_connected_majority.py"],
    # This takes seconds on its own. When starved of CPU, it takes minutes and slows all other
    # tests.
    "alone": ["island/test_stored.py::test_a_very_large_write_succeeds"],
    # The default gate's upgrade and partition tests.
    "live": [
        "cluster/test_node_loss.py::test_the_only_host_is_replaced_through_its_starter",
        "released/test_pipelines.py::test_runs_continue_through_a_live_upgrade",
    ],
    # What earlier releases stored, except for the upgrades in `live`, `clusters` and `thorough`.
    "released": ["released"],
    # These need the interpreter in PAXOS_RAY_NEXT_PYTHON.
    "next": ["next_python"],
    "libraries": [
        "embedding/test_reloaders.py::test_each_child_of_a_reloader_gets_the_island[django]",
        "embedding/test_reloaders.py::test_each_child_of_a_reloader_gets_the_island[watchfiles]",
        "libraries",
    ],
    "stores": ["stores"],
    "kubernetes": ["kubernetes"],
    "clusters": [
        "chaos",
        "cli/commands/test_chaos.py",
        "cluster",
        "released/test_auctions.py::test_the_island_resumes_on_ray",
        "released/test_backup.py",
        "released/test_change_to_source.py",
        "released/test_durable_upgrade.py",
        "released/test_erasure.py",
        "released/test_gateway_releases.py::test_a_released_gateway_serves_an_island_on_ray",
        "released/test_mixed.py",
        "released/test_orders.py",
        "released/test_programs.py",
        "released/test_rollback.py",
        "released/test_upgrade.py",
        "released/test_window.py",
        "test_examples.py",
    ],
}
"""Each part's directories, files and individual tests, relative to `tests`."""

_PART_OF_ENTRY = {entry: part for part, entries in PARTS.items() for entry in entries}


def part_of(name: str) -> str:
    """Return the part for a file or test named as in `PARTS`. The most specific entry wins."""
    entries = [entry for entry in _PART_OF_ENTRY if _contains(entry, name)]
    return _PART_OF_ENTRY[max(entries, key=len)] if entries else "slow"


def parts_in(file: str) -> set[str]:
    """Return the parts that a file's tests can belong to."""
    named = {part for entry, part in _PART_OF_ENTRY.items() if _contains(file, entry)}
    return {part_of(file), *named, "extended"}


def _contains(outer: str, inner: str) -> bool:
    return inner == outer or inner.startswith((f"{outer}/", f"{outer}::", f"{outer}["))


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Save time by not importing files that have no tests in the selected part."""
    if collection_path.match("test_*.py") and collection_path.is_relative_to(TESTS):
        if config.getoption("part") not in parts_in(_name_of(collection_path)):
            return True
    return None  # defer to pytest's own rules


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    chosen, others = [], []
    for item in items:
        part = part_of(f"{_name_of(item.path)}::{item.name}")
        if item.get_closest_marker("extended") and part != "next":
            part = "extended"
        (chosen if part == config.getoption("part") else others).append(item)
    config.hook.pytest_deselected(items=others)
    items[:] = chosen


def _name_of(file: Path) -> str:
    return file.relative_to(TESTS).as_posix()
