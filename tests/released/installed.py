"""Runs processes with the old or the new release, and a Ray cluster whose workers change from one
to the other.

This is what happens when the package is upgraded on the nodes of a running cluster: existing
processes keep the release that they have loaded, and new ones load the new release.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import select
import subprocess
import sys
import tempfile
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import paxos_ray

CLIENT = Path(__file__).with_name("client.py")
UNPACKED = Path(__file__).parents[2] / ".pytest_cache" / "releases"
LIMIT_S = 150
ENDS_S = 20
FIRST = "-first"
"""With this suffix, a directory comes before the one that a program imports the package from."""


def version_of(release: Path) -> tuple[int, ...]:
    """The numbers in the name of a release's folder. As a string, 0.10.0 is less than 0.3.0."""
    return tuple(int(number) for number in release.name.split("."))


NEWEST_WHEEL = max(Path(__file__).parent.glob("*/*.whl"), key=lambda path: version_of(path.parent))


def unpacked(wheel: Path) -> Path:
    """A directory to import a release from. All test processes share it, so that Python compiles
    the release once."""
    folder = UNPACKED / hashlib.sha256(wheel.read_bytes()).hexdigest()[:16]
    if not folder.exists():
        UNPACKED.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=UNPACKED) as draft, zipfile.ZipFile(wheel) as packed:
            packed.extractall(Path(draft, "release"))
            with contextlib.suppress(OSError):  # another process was faster
                Path(draft, "release").rename(folder)
    return folder


class Packages:
    """Directories to import the package from: `old`, `new`, and `site`, a link to one of them."""

    def __init__(self, folder: Path, wheel: Path) -> None:
        self.old, self.new, self.site = (folder / name for name in ("old", "new", "site"))
        self.old.symlink_to(unpacked(wheel))
        self.new.mkdir()
        (self.new / "paxos_ray").symlink_to(Path(paxos_ray.__file__).parent)
        self.site.symlink_to(self.old)

    def upgrade(self) -> None:
        """Let `site` have the new release."""
        self._install(self.new)

    def install_beside(self) -> None:
        """Let new processes find the new release before `site`, whose files stay as they are."""
        self.site.with_name(self.site.name + FIRST).symlink_to(self.new)

    def downgrade(self) -> None:
        """Let `site` have the old release again."""
        self._install(self.old)

    def _install(self, release: Path) -> None:
        link = self.site.with_name("next")
        link.symlink_to(release)
        link.replace(self.site)


class Failed(Exception):
    """An expression raised an error. `types` are the names of its class and their bases, `text` is
    its text."""

    def __init__(self, types: list[str], text: str) -> None:
        super().__init__(types, text)
        self.types, self.text = types, text


class Program:
    """A process that runs `client.py`, and imports the package from the directory `packages`."""

    def __init__(self, packages: Path, address: str, **environment: str) -> None:
        # The actors of releases up to 0.4.0 ask for no priority, and other tests would starve them.
        environment = {**os.environ, **environment, "RAY_worker_niceness": "0"}
        environment["PYTHONPATH"] = f"{packages}{FIRST}{os.pathsep}{packages}"
        reads, writes = os.pipe()
        self._process = subprocess.Popen(
            [sys.executable, str(CLIENT), address, str(writes)],
            env=environment,
            cwd=packages.parent,  # Ray's workers can import what is in a program's directory
            pass_fds=[writes],
            stdin=subprocess.PIPE,
            text=True,
        )
        os.close(writes)
        self._answers = os.fdopen(reads)

    def ask(self, expression: str) -> Any:
        """Evaluate an expression in the process, and return its value as JSON. Raises `Failed`."""
        assert self._process.stdin is not None
        self._process.stdin.write(expression + "\n")
        self._process.stdin.flush()
        ready, _, _ = select.select([self._answers], [], [], LIMIT_S)
        assert ready, f"no answer: {expression}"
        reply = json.loads(self._answers.readline())
        if "error" in reply:
            raise Failed(reply["types"], reply["error"])
        return reply["value"]

    def end(self) -> None:
        """End the process, and the Ray cluster that it may have started."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        self._answers.close()
        try:
            self._process.wait(ENDS_S)
        except subprocess.TimeoutExpired:  # after a failure, it may still wait for a response
            self._process.kill()
            self._process.wait()


@contextlib.contextmanager
def old_and_new(packages: Packages) -> Iterator[tuple[Program, Program]]:
    """A client with the old release and one with the new release, on a Ray cluster with the release
    in `packages.site`."""
    with contextlib.ExitStack() as stack:
        node = Program(packages.site, "local")
        stack.callback(node.end)
        address = node.ask("address")
        token = node.ask("{name: text for name, text in os.environ.items() if 'RAY_AUTH' in name}")
        old, new = (Program(each, address, **token) for each in (packages.old, packages.new))
        stack.callback(new.end)
        stack.callback(old.end)
        assert old.ask("paxos_ray.__file__").startswith(str(packages.old))
        assert new.ask("paxos_ray.__file__").startswith(str(packages.new))
        yield old, new


DEPUTY = "ray.get_actor('deputy', 'paxos_ray/shop')"


def has_deputy(client: Program) -> bool:
    """Whether the island's deputy is running. It starts some time after the island."""
    try:
        client.ask(f"str(ray.get({DEPUTY}.__ray_ready__.remote()))")
    except Failed as failed:
        if "ValueError" not in failed.types:
            raise
        return False
    return True
