"""How Ray's queue of resources reaches the status of a run, and the island's alarms."""

import time

import pytest
import ray

import paxos_ray
from paxos_ray import step, workflow
from paxos_ray.coordinator.maintenance.step_shortages import MISSING_AFTER_MS, shortage_of
from paxos_ray.machines.actors.schema.step_rows import IN_USE, MISSING
from paxos_ray.transport.ray_calls import find_named
from paxos_ray.transport.ray_internals import ActorRecord, Demand
from paxos_ray.wire.settings import COORDINATOR
from tests.support.soon import until

GPU = {"GPU": 0.3333}


@pytest.mark.parametrize(
    ("demands", "age_ms", "shortage"),
    [
        ([], MISSING_AFTER_MS, ""),
        ([Demand(GPU, set(), True)], MISSING_AFTER_MS, IN_USE),
        ([Demand(GPU, set(), False)], MISSING_AFTER_MS - 1, IN_USE),
        ([Demand(GPU, set(), False)], MISSING_AFTER_MS, MISSING),
        ([Demand(GPU, set(), False), Demand(GPU, set(), True)], MISSING_AFTER_MS, IN_USE),
        ([Demand(GPU, {"zone"}, False)], MISSING_AFTER_MS, ""),
        ([Demand({**GPU, "CPU": 1}, set(), False)], MISSING_AFTER_MS, ""),
    ],
)
def test_only_a_sustained_shortage_of_the_same_resources_raises_an_alarm(
    demands, age_ms, shortage
) -> None:
    assert shortage_of(ActorRecord({"GPU": 1 / 3}, "", None), demands, age_ms) == shortage


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")
def test_steps_say_what_they_wait_for_and_a_missing_node_is_an_alarm(cluster) -> None:
    class Job:
        @workflow
        async def fit(self, ray_options):
            options = {"detached": True, "ray_options": ray_options, "grace_s": 0.1}
            await step.options(**options)(time.sleep, 3_600)

    def reaches(run, text):
        until(lambda: text in (run.status().waits_for or ""), lambda: run.status())

    def shorten_the_wait(_):
        from paxos_ray.coordinator.maintenance import step_shortages

        step_shortages.MISSING_AFTER_MS = 0

    island = paxos_ray.launch("step-shortages", 1, parliament_floor=1)
    try:
        coordinator = find_named(COORDINATOR, island.name)
        ray.get(coordinator.__ray_call__.remote(shorten_the_wait))
        jobs = island.actors("jobs", Job, hosts=1)
        cpus = ray.cluster_resources()["CPU"]
        first = jobs["first"].fit.start({"num_cpus": cpus})
        reaches(first, f" on {ray.util.get_node_ip_address()}")
        second = jobs["second"].fit.start({"num_cpus": cpus})
        reaches(second, f"waiting for resources ({cpus:g} CPU)")
        assert not island.status().alarms

        third = jobs["third"].fit.start({"resources": {"TPU": 4}, "label_selector": {"zone": "a"}})
        (alarm,) = until(lambda: island.status().alarms)
        assert "is waiting for a node with 4 TPU, the label zone=a" in alarm
        assert island.status().health == "degraded"
        third.cancel()
        until(lambda: not island.status().alarms)

        assert first.restart_step("sleep")  # so its resources go to the step that has waited
        reaches(second, "running in process")
        reaches(first, "waiting for resources")
    finally:
        island.shutdown()
