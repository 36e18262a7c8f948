"""Records of short scenarios, for the tests of diagrams, incidents and the page."""

from pathlib import Path

from paxos_ray.simulation import Recording
from tests.simulator.scenario.commands import Script


def record(directory: Path, commands: str) -> Path:
    """Record the commands of a scenario, which are separated by semicolons. A ping is 100 ms, and
    the timeout 1,000 ms. Returns the directory."""
    with Recording(directory) as recording:
        script = Script(make=recording)
        for command in commands.split(";"):
            script.do(command.strip())
    return directory
