"""Runs processes with the old or the new release, and a Ray cluster whose workers change from one
to the other.

This is what happens when the package is upgraded on the nodes of a running cluster: existing
processes keep the release that they have loaded, and new ones load the new release.
"""

from __future__ import annotations

import contextlib
import io
import json
import os
import select
import subprocess
import sys
import tempfile
import zipfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest import SkipTest

import paxos_ray
from paxos_ray.wire.settings import CITIZEN
from tests.support.logged_errors import python_path
from tests.support.soon import until

COMMITS = {
    "0.1.0": "d096d23b7ad87b5f4e98040dd2b5afed688ede86",
    "0.2.0": "e15554c113487a0c19f0d5ee35274794e5ec0742",
    "0.3.0": "9502ffa6757cac4c44aa005d33e904de987464a0",
    "0.4.0": "4e0aebe5f3ce05012db2c7d40dce769e90a10615",
    "0.5.0": "e8ccbf64f1896a73dc15df7f44c11492cba16ab0",
    "0.6.0": "f9d5e52e84a632ec1773a9a25305c2d186e0b827",
    "0.7.0": "c95f28872ff945ef97945079c7059b5aee944534",
    "0.8.0": "eb2da1753d5342d876c1c8608e9147fbde1f33df",
    "0.9.0": "29835257b75e2f237b5f958458681a015e31e36a",
    "0.10.0": "542a247fc7fea0479fe741c373ee2e05d750eecb",
    "0.11.0": "d5bd34843dc1d025467d434a06deeedd5bed10fa",
    "0.12.0": "4fd86b5a85bbd63720ba5d1266718969a06a2fa0",
    "0.13.0": "17fc7adda6574e676e250d40d436df00c18e62d7",
    "0.14.0": "f366aed85c7771bd3acf8af03eade862fcaa9ca2",
    "0.15.0": "ac1458b02fef9b5f2e19a4bed3371260508df420",
    "0.16.0": "e54786345576c3c3f5263a0c0420206b2a43a4e3",
    "0.17.0": "1c8a5296923a333c62d9a96dab21e5ce3df0f7dd",
    "0.18.0": "b26f8928f4e031bd562ff2ba7e698856f98bd04c",
}
"""The commit of each release, oldest first."""

SERVED = [*COMMITS][-1]
"""The only release whose processes can run alongside those of the current package."""

BRIDGES = "0.14.0", "0.16.0", "0.18.0"
"""The releases through which an island that an old release launched can have reached `SERVED`.

The first is the last release that can renew an island of any earlier release. Each of the others
can renew an island of the one before it, and the last one is served.
"""

ROOT = Path(__file__).parents[2]
CLIENT = Path(__file__).with_name("client.py")
UNPACKED = ROOT / ".pytest_cache" / "releases"
LIMIT_S = 150
ENDS_S = 20
FIRST = "-first"
"""With this suffix, a directory comes before the one that a program imports the package from."""


def version_of(release: Path) -> tuple[int, ...]:
    """The numbers in the name of a release's folder. As a string, 0.10.0 is less than 0.3.0."""
    return tuple(int(number) for number in release.name.partition("-py")[0].split("."))


def unpacked(version: str) -> Path:
    """A directory to import a release from. All test processes share it, so that Python compiles
    the release once."""
    folder = UNPACKED / COMMITS[version]
    if not folder.exists():
        UNPACKED.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=UNPACKED) as temporary:
            draft = Path(temporary, "release")
            archived(version, "paxos_ray").extractall(draft)
            # Releases 0.2.0 to 0.4.0 read their version from the metadata.
            metadata = draft / f"paxos_ray-{version}.dist-info" / "METADATA"
            metadata.parent.mkdir()
            metadata.write_text(f"Metadata-Version: 2.1\nName: paxos-ray\nVersion: {version}\n")
            with contextlib.suppress(OSError):  # another process was faster
                draft.rename(folder)
    return folder


def archived(version: str, *paths: str) -> zipfile.ZipFile:
    """These files and directories of a release. Skips the test if git does not have its commit."""
    commit = COMMITS[version]
    command = ["git", f"--git-dir={ROOT / '.git'}", "archive", "--format=zip", commit, *paths]
    try:
        done = subprocess.run(command, capture_output=True, check=True)
        return zipfile.ZipFile(io.BytesIO(done.stdout))
    except FileNotFoundError:
        cause = "git is not installed"
    except subprocess.CalledProcessError as error:
        cause = error.stderr.decode().strip()
    reason = f"release {version} needs a clone with the whole history ({cause})"
    assert os.environ.get("PAXOS_RAY_HISTORY") != "must", reason
    raise SkipTest(reason)  # not `pytest.skip`, since benchmarks use releases, too


class Packages:
    """Directories to import the package from: `old`, `new`, and `site`, a link to one of them."""

    def __init__(self, folder: Path, version: str) -> None:
        self.old, self.new, self.site = (folder / name for name in ("old", "new", "site"))
        self.old.symlink_to(unpacked(version))
        self.new.mkdir()
        (self.new / "paxos_ray").symlink_to(Path(paxos_ray.__file__).parent)
        self.site.symlink_to(self.old)

    def of(self, version: str) -> Path:
        """The directory of a further release."""
        link = self.site.with_name(version)
        if not link.exists():
            link.symlink_to(unpacked(version))
        return link

    def upgrade(self) -> None:
        """Let `site` have the new release."""
        _link(self.site, self.new)

    def install_beside(self, version: str | None = None) -> None:
        """Let new processes find the new release, or this `version`, before `site`, whose files
        stay as they are."""
        release = self.new if version is None else self.of(version)
        _link(self.site.with_name(self.site.name + FIRST), release)

    def remove_beside(self) -> None:
        """Undo `install_beside`."""
        self.site.with_name(self.site.name + FIRST).unlink()

    def downgrade(self) -> None:
        """Let `site` have the old release again."""
        _link(self.site, self.old)


def _link(link: Path, release: Path) -> None:
    """Let `link` lead to this release, in one step."""
    draft = link.with_name("next")
    draft.symlink_to(release)
    draft.replace(link)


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
        environment["PYTHONPATH"] = python_path(f"{packages}{FIRST}", packages)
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
def cluster(packages: Packages) -> Iterator[Callable[[Path], Program]]:
    """A Ray cluster with the release in `packages.site`. Yields a function that starts a client
    with the release in a directory of `packages`."""
    with contextlib.ExitStack() as stack:
        node = Program(packages.site, "local")
        stack.callback(node.end)
        address = node.ask("address")
        token = node.ask("{name: text for name, text in os.environ.items() if 'RAY_AUTH' in name}")

        def start_client(release: Path) -> Program:
            client = Program(release, address, **token)
            stack.callback(client.end)
            return client

        yield start_client


@contextlib.contextmanager
def old_and_new(packages: Packages) -> Iterator[tuple[Program, Program]]:
    """A client with the old release and one with the new release, on a `cluster`."""
    with cluster(packages) as start_client:
        new, old = start_client(packages.new), start_client(packages.old)
        assert old.ask("paxos_ray.__file__").startswith(str(packages.old))
        assert new.ask("paxos_ray.__file__").startswith(str(packages.new))
        yield old, new


CITIZENS = "list(island.government().citizens)"
RENEW = "list(island.renew(timeout_s=LIMIT_S, progress=False).citizens)"
DEPUTY = "ray.get_actor('deputy', 'paxos_ray/shop')"


def ask_restarted(client: Program, call: str) -> Any:
    """The result of a call of an actor, which must be true. Ray may still be restarting it."""

    def result() -> Any:
        try:
            return client.ask(call)
        except Failed as failed:
            if {"ActorUnavailableError", "ProcessLost"}.isdisjoint(failed.types):
                raise
            return None

    return until(result)


def release_of(client: Program, actor: str) -> str:
    """The release that the actor with this name runs."""
    release = "lambda _: sys.modules['paxos_ray'].__version__"
    handle = f"ray.get_actor({actor!r}, 'paxos_ray/shop')"
    version: str = ask_restarted(client, f"ray.get({handle}.__ray_call__.remote({release}))")
    return version


def releases_of_citizens(client: Program) -> set[str]:
    """The releases that the citizens of the client's `island` run."""
    return {release_of(client, CITIZEN + id) for id in client.ask(CITIZENS)}


def assert_replicas_agree(client: Program) -> None:
    """Wait until the client's `island` has three settled citizens, and compare their states."""
    digests = client.ask("[citizen.digest for citizen in island.settled(LIMIT_S).citizens]")
    assert len(digests) == 3 and len(set(digests)) == 1, digests


def has_deputy(client: Program) -> bool:
    """Whether the island's deputy is running. It starts late, and a renewal restarts it."""
    try:
        client.ask(f"str(ray.get({DEPUTY}.__ray_ready__.remote()))")
    except Failed as failed:
        if {"ValueError", "ActorUnavailableError"}.isdisjoint(failed.types):
            raise
        return False
    return True
