"""Share one API quota among Ray tasks while the leader is killed.

    python examples/rate_limiter.py

Four tasks call an API that allows 100 tokens in any two seconds. A rate limiter makes them wait for
their turns, so they never send more than that, even during the failover.
"""

import os
import signal
import time

import ray

import paxos_ray

RATE, PERIOD_S = 100, 2
TASKS, CALLS_PER_TASK, TOKENS_PER_CALL = 4, 5, 25


@ray.remote(num_cpus=0)
def translate(tokens: paxos_ray.RateLimiter) -> list[float]:
    """Call the API a few times, and return the time of each call."""
    times = []
    for _ in range(CALLS_PER_TASK):
        tokens.acquire(TOKENS_PER_CALL, timeout_s=120)
        times.append(time.time())  # a real task would call the API here
    return times


def main() -> None:
    """Start the tasks, kill the leader while they wait, and find the busiest period."""
    ray.init(include_dashboard=False)
    island = paxos_ray.launch("quota", citizens=3, progress=False)
    tokens = island.rate_limiter("llm", RATE, period_s=PERIOD_S)
    tasks = [translate.remote(tokens) for _ in range(TASKS)]

    while not tokens.waiters():
        time.sleep(0.05)
    os.kill(island.status().leader_pid, signal.SIGKILL)
    print("killed the leader while tasks were waiting")

    times = [called for task_times in ray.get(tasks) for called in task_times]
    busiest = max(sum(start <= called < start + PERIOD_S for called in times) for start in times)
    print("calls:", len(times))
    print(f"most tokens in any {PERIOD_S} s: {busiest * TOKENS_PER_CALL} of {RATE}")
    island.shutdown()


if __name__ == "__main__":
    main()
