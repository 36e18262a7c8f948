"""Describe the output of the installed release's commands in `VERSION/outputs.json`. See
README.md."""

import json
import logging
import sys
from importlib import metadata
from pathlib import Path

import ray

from tests.released import commands

HERE = Path(__file__).parent


def main() -> None:
    """Run the commands, and write the file."""
    version = metadata.version("paxos-ray")
    path = HERE / version / "outputs.json"
    if path.exists():
        sys.exit(f"{version} is released, and what it offered stays as it is: raise the version")
    path.parent.mkdir(exist_ok=True)
    ray.init(address="local", num_cpus=4, include_dashboard=False, logging_level=logging.ERROR)
    path.write_text(described(commands.outcomes("released", HERE)), "utf-8")


def described(outcomes: dict[str, dict[str, object]]) -> str:
    """Format the outcomes as JSON, with one line for each command."""
    lines = (f"{json.dumps(name)}: {json.dumps(each)}" for name, each in outcomes.items())
    return "{\n" + ",\n".join(lines) + "\n}\n"


if __name__ == "__main__":
    main()
