"""A process serves more callers than its first limit on open files allows."""

import resource

from paxos_ray.lines.line import connect
from paxos_ray.wire.reports import LineAddress
from tests.lines.served_process import SOON_S, Process, called, served


def test_1100_lines_work_under_the_default_linux_limit() -> None:
    async def scenario(process: Process, address: LineAddress) -> None:
        lines = [await connect(address, SOON_S) for _ in range(1_100)]
        for line in lines:
            assert await called(line, "echo", b"hello") == b"hello"
            line.close()

    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (1_024, limits[1]))
    try:
        served(scenario)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
