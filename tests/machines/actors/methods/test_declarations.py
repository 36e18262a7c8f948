"""The declarations on which citizens of different releases must agree, or they would diverge.

If one of these tests fails, the change needs a new feature level."""

from paxos_ray.machines.actors import admission
from paxos_ray.machines.actors.holdings import RELEASED_PER_STEP
from paxos_ray.machines.actors.runs import blocked, expiry, families, journals
from paxos_ray.machines.actors.runs.idle_actors import MAX_ASKED, ROWS_PER_ENTRY
from paxos_ray.machines.actors.runs.journals import MAX_KEYS
from paxos_ray.machines.actors.runs.open_requests import MAX_OPEN_REQUESTS
from paxos_ray.machines.actors.runs.timer_runs import MAX_FAILED_OF_GROUP, MAX_FAILED_OF_TIMER
from paxos_ray.machines.actors.schema.cron_rows import PARKED_MS
from paxos_ray.machines.actors.schema.family_rows import MAX_ANCESTORS
from paxos_ray.machines.actors.schema.retention_rows import MAX_KEEP_MS
from paxos_ray.machines.actors.schema.run_rows import MAX_RUN_BYTES
from paxos_ray.machines.actors.schema.search_rows import (
    BITMAP_RUNS,
    LARGE_BLOCK_RUNS,
    SMALL_BLOCK_RUNS,
)
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.actors.turns.mail import MAX_DEAD_OF_TIMERS

RELEASED_OPERATIONS = {
    10: """backlog claim commit count dead deliver deploy deployment deployments drop fetch
        inspect join keys make_room note_failed_migration post register release remove
        revive routes scale summary""",
    11: """dismiss evict note_alarm""",
    12: """commit_with_items delete_run free_keys items notify_run retry_run run run_page runs
        start_run""",
    14: """retry_run_with start_child""",
    15: """attempt attempts claim_attempt forget_attempt give_up_attempt keep_value
        last_checkpoint note_shortage report_attempt""",
    16: """admit_runs adopt_run cancel_tree commit_with_permits family for_parent free_permits
        held_runs set_limits""",
    17: """claim_and_watch claim_with_crashes delete_if_ended deployment_of find_runs held_keys
        if_unchanged in_parents_place is_failed_child is_held_by_run move_runs note_drain
        pin_run plan_retry queued_actors retry_child retry_if_failed run_output run_versions
        run_with_version runs_with_versions set_bounds stop_admission timer_calls
        with_attributes""",
}


FIELDS = {
    "claim_slots": "keep_ms",
    "commit_turns": """reads states replies handled timers messages starts results items runs
        early permits begun ended""",
    "delete_run": "force asking is_committed",
    "deliver": "parent",
    "post": "parent",
    "retry_run": "options keeps_version asking is_committed",
    "start_run": "holder parent in_parents_place attributes large_value",
}


def test_a_released_level_neither_gains_nor_loses_an_operation():
    specs = {**ActorStore.changes, **ActorStore.queries}
    released = {
        name: spec.since for name, spec in specs.items() if spec.since <= max(RELEASED_OPERATIONS)
    }
    assert released == {
        name: level for level, names in RELEASED_OPERATIONS.items() for name in names.split()
    }


def test_a_field_has_the_same_level_in_each_release():
    levels = {
        name: {field: each.since for field, each in spec.fields.items()}
        for name, spec in ActorStore.changes.items()
        if spec.fields
    }
    assert levels["start_run"].pop("joins") == 20
    assert levels["start_run"].pop("only_queued") == 21
    assert levels["commit_turns"].pop("spent") == 23
    assert levels == {name: dict.fromkeys(fields.split(), 19) for name, fields in FIELDS.items()}


def test_an_entry_does_the_same_amount_of_work_in_each_release():
    assert expiry.EXPIRED_PER_ENTRY == families.SWEPT_PER_ENTRY == MAX_ANCESTORS == 100
    assert expiry.SWEPT_PER_ENTRY == ROWS_PER_ENTRY == RELEASED_PER_STEP == 200
    assert blocked._WOKEN_PER_ENTRY == MAX_ASKED == 200
    assert admission._CLEANED_PER_ENTRY == 500
    assert journals._DROPPED_PER_KEY == 8
    assert journals._DROPPED_SHARE == 256


def test_the_bounds_that_no_quick_test_reaches_are_the_same_in_each_release():
    assert MAX_DEAD_OF_TIMERS == MAX_FAILED_OF_GROUP == 10_000
    assert MAX_FAILED_OF_TIMER == 100
    assert MAX_KEYS == 100_000
    assert MAX_OPEN_REQUESTS == 10_000
    assert MAX_RUN_BYTES == 256 << 20
    assert MAX_KEEP_MS == PARKED_MS == 1 << 50
    assert (BITMAP_RUNS, SMALL_BLOCK_RUNS, LARGE_BLOCK_RUNS) == (1_024, 128, 16_384)
