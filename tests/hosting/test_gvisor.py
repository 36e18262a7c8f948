"""A whole Ray cluster in a sandbox that, like gVisor, rejects changes to `RLIMIT_LOCKS`."""

import os

import pytest

from tests.embedding.owners import Programs
from tests.remote_clients.shop import ROOT
from tests.support.logged_errors import python_path
from tests.support.sandboxes import needs_seccomp
from tests.support.soon import SOON_S

pytestmark = [pytest.mark.slow, pytest.mark.ray, needs_seccomp]

PROGRAM = """
    from tests.support.sandboxes import imitate_gvisor
    imitate_gvisor()
    import ray, subprocess
    from paxos_ray import system
    from tests.support.lean_ray import lean_ray
    from tests.support.soon import until

    def leave_subprocess():
        return subprocess.Popen(["sleep", "600"], start_new_session=True).pid

    class Job:
        @paxos_ray.workflow
        async def run(self):
            return await paxos_ray.step.options(detached=True, attempts=1)(leave_subprocess)

    with lean_ray():
        island = paxos_ray.launch("sandboxed", citizens=1)
        count = ray.remote(lambda: paxos_ray.attach("sandboxed").counter("tasks").increment())
        assert ray.get(count.remote()) == 1
        pid = island.actors("jobs", Job, hosts=1)["first"].run()
        until(lambda: pid not in system.processes())
        island.shutdown()
"""


def test_tasks_hosts_and_detached_steps_work(tmp_path):
    with Programs(tmp_path) as programs:
        programs.write("program.py", PROGRAM)
        program = programs.start("program.py", env={**os.environ, "PYTHONPATH": python_path(ROOT)})
        assert program.wait(3 * SOON_S) == 0, programs.output
