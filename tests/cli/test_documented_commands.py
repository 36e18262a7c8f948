"""The commands in the README and the docs work as they are written.

Commands in code blocks, and those in the text that name the island `shop`, are run in this process.
All others, and those in `NOT_RUN`, are checked against the program's commands and options.
"""

import re
import shlex
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from pathlib import Path
from threading import Event
from typing import Any, NamedTuple

import pytest
import typer

import paxos_ray
from paxos_ray.cli.app import app
from tests.cli.carts import Cart, Diary
from tests.cli.refunds import Refund
from tests.machines.users import Inventory
from tests.shown import ROOT

NOT_RUN = {
    "demo": "it starts a Ray of its own; tests/cli/commands/test_islands.py",
    "chaos": "it takes minutes; tests/cli/commands/test_chaos.py",
    "ui": "it serves a page until Ctrl-C; tests/cli/ui",
    "renew": "it replaces every citizen; tests/released/test_surface.py",
    "recover .*--storage": "it needs an island that has lost files",
    "deploy": "it needs the reader's module; tests/cli/commands/test_deploy.py",
    "http": "it serves until Ctrl-C; tests/http/test_guide.py",
    "runs check": "it needs the reader's module; tests/cli/commands/test_run_check.py",
    "status .*--wait-safe": "it needs three nodes; tests/cli/commands/test_wait_safe.py",
    r".*(\bgateway shop|paxos-ray://)": "it starts or needs a gateway; tests/gateway",
    "scale shop n": "n stands for a number",
}
"""Patterns for the beginning of a command, with the reason and any test of a similar command."""

ADDED = {
    "log": "--count=1",
    "map watch": "--count=1",
    "storage erase": "--yes",
    "shutdown": "--yes",
}
"""Options in place of the user's Ctrl-C, or answer."""

NEED_NO_ISLAND = ("archive", "verify", "replay", "storage ls")
NEED_A_SHUTDOWN = ("launch", "restore", "storage check", "storage erase")
PLACES = ("s3://", "/backups/", "/data/")
"""Beginnings of URLs and paths, which become relative paths."""

PROGRAM: Any = typer.main.get_command(app)
SECRET = "a secret of more than 16 bytes"


class Command(NamedTuple):
    """The arguments of `paxos-ray`, and the comment after them. A command that is not `complete` is
    only mentioned in a sentence, and may omit arguments."""

    words: list[str]
    comment: str
    complete: bool

    def __str__(self) -> str:
        return shlex.join(self.words)

    @property
    def is_run(self) -> bool:
        return self.complete and not any(re.match(pattern, str(self)) for pattern in NOT_RUN)


def commands_in(text: str) -> Iterator[Command]:
    for match in re.finditer(r"^ {4}[^`\n]*?\bpaxos-ray (.*)$|`paxos-ray\s([^`]+)`", text, re.M):
        line, _, comment = (match[1] or match[2]).partition(" # ")
        if "'paxos-ray" in match[0]:  # the argument of another program
            line = line.rstrip().removesuffix("'")
        words = shlex.split(line)
        yield Command(words, comment, complete=bool(match[1]) or "shop" in words)


PAGES = {
    path.name: list(commands_in(path.read_text()))
    for path in (ROOT / "README.md", *sorted((ROOT / "docs").glob("*.md")))
}


def parse(command: Command) -> str:
    """Check the command without running it. Returns its name, such as `map put`."""
    found, words, names = PROGRAM, list(command.words), []
    while words and hasattr(found, "commands"):
        word = words.pop(0)
        if word == "--secret-file":
            del words[0]
        elif word in ("COMMAND", "--help", "--version"):
            return word
        elif names == ["actors"] and word == "shop":
            words[:0] = "ls", word
        else:
            assert word in found.commands, f"{command}: no command {word}"
            found = found.commands[word]
            names.append(word)
    options = {name for param in found.params for name in (*param.opts, *param.secondary_opts)}
    options.add("--help")
    for word in words[: words.index("--")] if "--" in words else words:
        assert not word.startswith("--") or word in options, f"{command}: no option {word}"
    if command.complete:
        arguments = ["3" if word == "n" else word for word in words]
        # A command keeps the help option of its first context, and all tests share the commands.
        found.make_context(names[-1], arguments, **PROGRAM.context_settings)
    return " ".join(names)


@pytest.fixture(autouse=True)
def _files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The files that the commands name, in the working directory."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PAXOS_RAY_SECRET", SECRET)
    Path("shop.secret").write_text(SECRET)
    Path("count.sh").write_text("#!/bin/sh\n")
    Path("count.sh").chmod(0o700)
    shutil.copytree(ROOT / "tests/released/0.2.0/records", "records")


@pytest.fixture(scope="module")
def _no_island_is_left(cluster: str) -> Iterator[None]:
    yield
    shut_down()


def shut_down() -> None:
    if "shop" in paxos_ray.islands():
        paxos_ray.attach("shop", secret=SECRET).shutdown()


def prepare(name: str, words: list[str]) -> None:
    """Bring the island into the state that a reader of the page has."""
    if "./state" in words:
        embedded = paxos_ray.embed("shop", storage="state")
        embedded.actors(words[3], Refund)
        embedded.shutdown()
        return
    if name in NEED_A_SHUTDOWN and "--get-if-exists" not in words:
        shut_down()
    elif name not in NEED_NO_ISLAND and "shop" not in paxos_ray.islands():
        paxos_ray.launch("shop", progress=False)
    if name == "call":
        paxos_ray.attach("shop").deploy("inventory", Inventory, "rope", each=5)
        paxos_ray.attach("shop").rate_limiter("llm").resize(90_000, 60)
    if name == "actors items":
        paxos_ray.attach("shop").actors("diaries", Diary, hosts=1, progress=False)["ann"].open()
    if name.startswith("runs") or "--create" in words:
        paxos_ray.attach("shop").actors(words[3], Refund, hosts=1, progress=False)
    if name.startswith(("actors", "messages")):
        limits = {"payments": paxos_ray.Limit(at_once=5)}
        paxos_ray.attach("shop").actors("carts", Cart, limits=limits, progress=False)


def local(word: str) -> str:
    """The word, with a place or a time that exists here."""
    if re.fullmatch(r"\d{4}-\d\d-\d\d \d\d:\d\d", word):
        (folder,) = Path("bucket").iterdir()
        return f"{paxos_ray.archived(folder)[-1].until.astimezone():%Y-%m-%d %H:%M:%S.%f}"
    if word.startswith(PLACES):
        return str(Path(word.removeprefix("s3://").lstrip("/")).absolute())
    return word


@contextmanager
def changing(map: str) -> Iterator[None]:
    """A context in which this map keeps changing."""
    done = Event()

    def change() -> None:
        while not done.wait(0.02):
            paxos_ray.attach("shop").map(map).put("cake", "2")

    with ThreadPoolExecutor(1) as thread:
        changes = thread.submit(change)
        try:
            yield
        finally:
            done.set()
        changes.result()


def test_all_commands_and_options_exist() -> None:
    commands = [command for page in PAGES.values() for command in page]
    assert sum(command.is_run for command in commands) > 25
    for command in commands:
        parse(command)
    for pattern, reason in NOT_RUN.items():
        assert any(re.match(pattern, str(command)) for command in commands), pattern
        assert all((ROOT / path).exists() for path in re.findall(r"tests/\S+", reason))


@pytest.mark.parametrize("wrong", ["map set shop a b c", "status --jsn", "scale shop five"])
def test_a_wrong_command_is_found(wrong: str) -> None:
    (command,) = commands_in(f"Run `paxos-ray {wrong}`.")
    with pytest.raises((AssertionError, typer.BadParameter)):
        parse(command)


@pytest.mark.slow
@pytest.mark.usefixtures("_no_island_is_left")
@pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk")
@pytest.mark.parametrize("page", [page for page in PAGES if any(c.is_run for c in PAGES[page])])
def test_the_commands_of_a_page_succeed(page: str, program: Any) -> None:
    for command in (command for command in PAGES[page] if command.is_run):
        name = parse(command)
        prepare(name, command.words)
        words = [*map(local, command.words), *ADDED.get(name, "").split()]
        with changing(words[3]) if name == "map watch" else nullcontext():
            ran = program(*words)
        assert ran.code == 0, f"{command}: {ran.err}"
        if re.fullmatch(r"[\d.]+", command.comment):
            assert ran.out == f"{command.comment}\n"
