"""Packed items stay atomic with their turns, and their packs last exactly as long as they do."""

from tests.simulator.seeds import Workload, run_schedule
from tests.simulator.swarm import Tally
from tests.simulator.workloads.pack_schedule import PACK_RATES


def test_a_few_schedules_hold_and_have_all_faults() -> None:
    tally = Tally()
    for seed in range(15):
        summary = run_schedule(seed, workload=Workload.PACKS)
        assert summary.failure is None, f"seed {seed}: {summary.failure} {summary.detail}"
        tally.add(summary)
    assert [name for name in (*PACK_RATES, "pack", "compaction") if not tally.deeds[name]] == []
