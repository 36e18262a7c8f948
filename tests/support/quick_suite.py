"""Lists the tests that plain `pytest` runs, which is the README's test command.

The quick suite covers each main feature, needs only the `test` extra, and must not depend on Linux.
It is an explicit list so that it does not grow with every bug fix, and so that pytest does not have
to import the other files. Tests marked `slow` are left out even if their file is listed.

In a run of the whole suite, unlisted tests count as `slow`. The gate runs those without an explicit
mark as its `extended` part.
"""

from functools import cache
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]

QUICK_SUITE = {
    "consensus": [
        "core",
        "procession",
        "recording/test_replay.py",
        "simulation/histories",
        "simulator/tests/test_scenarios.py",
        "simulator/tests/test_schedules.py",
        "simulator/tests/test_workflow_schedules.py",
    ],
    "islands on Ray": [
        "citizen/snapshots",
        "client",
        "coordinator/maintenance",
        "coordinator/membership/test_scaling_rules.py",
        "coordinator/relaying",
        "hosting",
        "island",
        "serving",
        "wire",
    ],
    "counters, maps, locks, queues and replicated classes": [
        "handles/test_calls.py",
        "handles/test_idempotency.py",
        "handles/test_objects.py",
        "handles/test_typed.py",
        "handles/test_watch.py",
        "machines/classes/test_deployed_object.py",
        "machines/classes/test_state_migration.py",
        "machines/classes/test_timers.py",
        "machines/replica",
        "machines/standard",
    ],
    "durable actors": [
        "durable/collections/test_collections.py",
        "durable/deploy/test_new_code.py",
        "durable/source/test_versions.py",
        "durable/test_actors.py",
        "durable/test_creation.py",
        "durable/test_cron.py",
        "durable/test_erasing.py",
        "durable/test_messages.py",
    ],
    "workflows": [
        "durable/runtime/detached/test_detached_steps.py",
        "durable/test_limits.py",
        "durable/workflows/client/test_awaited_runs.py",
        "durable/workflows/test_joined_starts.py",
        "durable/workflows/replay/test_pinned_runs.py",
        "durable/workflows/client/test_requests.py",
        "durable/workflows/client/test_search.py",
        "durable/workflows/activation/test_signals.py",
        "durable/workflows/attempts/test_workflow_retries.py",
        "durable/workflows/test_workflows.py",
    ],
    "embedded islands and test islands": [
        "remote_clients/test_handles.py",
        "embedding/test_embed.py",
        "embedding/test_ownership.py",
        "embedding/test_succession.py",
        "testing/local/test_island.py",
    ],
    "storage, backups and files from earlier releases": [
        "embedding/test_backups.py",
        "embedding/test_encryption.py",
        "released/test_journals.py",
        "released/test_state_files.py",
        "released/test_storage.py",
        "storage/test_archive.py",
        "storage/test_file.py",
        "storage/test_restart.py",
    ],
    "HTTP, the command line, the live page and the README": [
        "cli/commands/test_actors.py",
        "cli/test_cluster.py",
        "cli/ui/test_runs.py",
        "http/test_openapi.py",
        "http/test_progress.py",
        "http/test_router.py",
        "test_readme.py",
    ],
}
"""Files and directories relative to `tests`, grouped by feature."""

QUICK_PATHS = frozenset(TESTS / entry for entries in QUICK_SUITE.values() for entry in entries)


@cache
def is_listed(file: Path) -> bool:
    """Return whether a test file belongs to the quick suite."""
    return not QUICK_PATHS.isdisjoint([file, *file.parents])
