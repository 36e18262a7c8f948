"""Ends the Ray tasks that a test has started."""

import ray


def kill_unfinished(tasks, grace_s=0):
    """Kill the tasks that are still running after `grace_s` seconds.

    Ray can abort the driver if a task is cancelled as it finishes. Tasks that are about to finish
    therefore need a grace period.
    """
    _, unfinished = ray.wait(tasks, num_returns=len(tasks), timeout=grace_s)
    for task in unfinished:
        ray.cancel(task, force=True)
