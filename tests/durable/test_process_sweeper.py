"""The supervisor's search for processes of steps that nobody wants."""

import asyncio
from types import SimpleNamespace

from paxos_ray.durable.step_processes import IDLE_SWEEP_MS, ProcessSweeper


def test_a_process_is_found_although_no_sweep_has_seen_its_record():
    existing = []
    groups = {"jobs": {}}

    async def names():
        return list(existing)

    def named(name):
        return SimpleNamespace(kill=lambda: asyncio.sleep(0, existing.remove(name)))

    async def ask(operation, is_query):
        return groups

    sweeper = ProcessSweeper(SimpleNamespace(names=names, named=named), ask)
    asyncio.run(sweeper.sweep(groups, 0))
    existing.append("late")
    assert not sweeper.is_due(groups, IDLE_SWEEP_MS - 1)
    assert sweeper.is_due(groups, IDLE_SWEEP_MS)
    asyncio.run(sweeper.sweep(groups, IDLE_SWEEP_MS))
    assert existing == []
