"""Runs the simulator. `python -m tests.simulator --help` lists the commands."""

from tests.simulator.commands import main

main()
