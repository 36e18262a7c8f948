"""Describe the API of the installed release in `tests/released/VERSION/surface.json`. See
README.md."""

from __future__ import annotations

import json
import logging
import sys
from importlib import metadata
from pathlib import Path

import ray

from tests.released import commands

HERE = Path(__file__).parent


def main() -> None:
    """Describe the installed package, run its commands, and write the file."""
    version = metadata.version("paxos-ray")
    folder = HERE / version
    if (folder / "surface.json").exists():
        sys.exit(f"{version} is released, and what it offered stays as it is: raise the version")
    folder.mkdir(exist_ok=True)
    ray.init(address="local", num_cpus=4, include_dashboard=False, logging_level=logging.ERROR)
    surface = {**commands.present(), "outcomes": commands.outcomes("released", HERE)}
    lines = []
    for part, names in surface.items():
        if isinstance(names, dict):
            inner = ",\n".join(
                f"  {json.dumps(key)}: {json.dumps(each)}" for key, each in names.items()
            )
            lines.append(f"{json.dumps(part)}: {{\n{inner}\n}}")
        else:
            lines.append(f"{json.dumps(part)}: {json.dumps(names)}")
    (folder / "surface.json").write_text("{\n" + ",\n".join(lines) + "\n}\n", "utf-8")


if __name__ == "__main__":
    main()
