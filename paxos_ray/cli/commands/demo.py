"""`paxos-ray demo`: counts words on an island and checks that every count is exact."""

import secrets
import unicodedata
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from pathlib import Path
from threading import Event
from typing import TYPE_CHECKING, Annotated, Any

import typer

import paxos_ray
from paxos_ray.cli import cluster, folders, options, secret
from paxos_ray.cli.commands.word_count import (
    CITIZENS,
    DemoFindings,
    Milestone,
    WordCount,
    chunks,
    sample_text,
)
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import ClusterAddress, Json, Record, number
from paxos_ray.cli.output.render import (
    Progress,
    beginning,
    cell,
    err,
    government_json,
    print_json,
    print_line,
    print_table,
    say,
    table,
)
from paxos_ray.cli.signals import wait_interruptibly
from paxos_ray.cli.ui.server import PageServer

if TYPE_CHECKING:
    from rich.table import Table

    from paxos_ray import Cluster

_CHUNK_WORDS = 2_500
_TOP = 10
_WATCHED_S = 40.0  # slow enough to follow in the charts
_UNICODE = "utf_8", "utf_16", "utf_32", "utf_16_le", "utf_16_be"
_WINDOWS = "cp1252", "cp1251", "cp1250", "cp1253", "cp1254", "koi8_r", "cp932", "gb18030"
_MAC = "mac_roman", "mac_cyrillic", "mac_greek", "mac_latin2", "mac_turkish"


def demo(
    files: Annotated[
        list[Path] | None,
        typer.Argument(
            metavar="FILE",
            parser=options.path("file", exists=True),
            help="Text files to count. Defaults to text that ships with Python.",
        ),
    ] = None,
    address: ClusterAddress = None,
    increments: Annotated[
        int,
        number("--increments", "The minimum number of words to count. Shorter input is repeated."),
    ] = 200_000,
    record: Record = None,
    encoding: Annotated[
        str | None,
        typer.Option(
            "--encoding",
            metavar="NAME",
            help="The file encoding, such as latin-1. By default, it is detected, with a warning "
            "if it had to be guessed.",
        ),
    ] = None,
    ui: Annotated[
        bool,
        typer.Option(
            "--ui",
            help="Show the demo in a browser. It starts when you open the page, slows down to "
            "take 40 s, and keeps its island running until Ctrl-C.",
        ),
    ] = False,
    as_json: Json = False,
) -> None:
    """Count words while the leader is killed and the island scales.

    Launches a five-citizen island. Ray tasks count the words in the text, using one replicated
    counter per distinct word. Meanwhile, the leader's process is killed (SIGKILL), and the island
    scales to 7 citizens and then to 3. At the end, all counts must match collections.Counter, and
    all citizens must have the same state.

    If neither --address nor RAY_ADDRESS is set, the command starts its own Ray cluster.
    """
    folders.refuse(address, "the demo needs a Ray cluster: leave out --address", code=Exit.USAGE)
    texts = _read(files, encoding) if files else sample_text(increments)
    size = max(1, min(_CHUNK_WORDS, increments // 20))
    try:
        text_chunks = chunks(texts, increments, size)
    except ValueError as error:
        raise CommandError(str(error), Exit.USAGE) from None
    connection: AbstractContextManager[Cluster]
    connection = cluster.on_ray(address) if cluster.is_named(address) else cluster.embedded()
    name, key, shown = f"demo-{secrets.token_hex(3)}", secret.current(), err.is_terminal
    with connection as ray_cluster, ExitStack() as stack:
        island = paxos_ray.launch(name, CITIZENS, record=record, secret=key, progress=shown)
        stack.callback(island.shutdown)
        if ui:
            stack.enter_context(_page_of(name))
        tasks, min_duration_s = max(2, int(2 * ray_cluster.cpus)), _WATCHED_S if ui else 0.0
        with Progress.counting(shown=shown) as progress:
            findings = WordCount(island, text_chunks, tasks, progress, min_duration_s).run()
        if as_json:
            print_json(findings_json(findings))
        else:
            show(findings)
        if ui:
            with suppress(KeyboardInterrupt):
                say("The page stays available until Ctrl-C.")
                wait_interruptibly(Event().wait)
    if not findings.exact:
        raise typer.Exit(Exit.WRONG)


@contextmanager
def _page_of(name: str) -> Iterator[None]:
    """Serve an island's live page. Entering the context waits for a browser to open it."""
    from paxos_ray.cli.ui.live import live_endpoints  # imported lazily because it imports Ray

    with PageServer("index.html", live_endpoints(lambda: [name])).in_background() as server:
        say(server.url)
        say("Open this address in a browser on this machine to start the demo.")
        wait_interruptibly(server.opened.wait)
        yield


def _read(files: list[Path], encoding: str | None) -> list[str]:
    """Read each file's text, warning the user about any guessed encoding."""
    texts = []
    for file in files:
        try:
            content = file.read_bytes()
            text = content.decode(encoding) if encoding else _decode(file, content)
        except LookupError:
            raise typer.BadParameter(
                f"unknown encoding {encoding!r}.", param_hint="--encoding"
            ) from None
        except UnicodeError as error:
            raise CommandError(f"{file} is not in {encoding}: {error}", Exit.USAGE) from None
        except OSError as error:
            raise CommandError(f"{file}: {error.strerror}", Exit.USAGE) from None
        # Files from a Mac may store accents as separate characters.
        texts.append(unicodedata.normalize("NFC", text))
    return texts


def _decode(file: Path, content: bytes) -> str:
    """Decode UTF-8, even if a few bytes are damaged, or else detect the encoding."""
    from charset_normalizer import from_bytes  # slow to import

    text = content.decode("utf-8", "ignore")
    invalid = len(content) - len(text.encode())
    if "\0" not in text and 2 * invalid <= len(text) - len(text.encode("ascii", "ignore")):
        if invalid:
            say(f"{file} has some bytes that are not UTF-8, which are skipped.")
        return content.decode("utf-8", "replace")
    legacy = _MAC if b"\r" in content and b"\n" not in content else _WINDOWS
    names = [*_UNICODE, *legacy]
    # Ties go to the earlier name. The library's own ranking reads Spanish text as cp1250.
    best = min(
        from_bytes(content, cp_isolation=names),
        key=lambda m: (round(m.chaos, 2), -round(m.coherence, 1), names.index(m.encoding)),
        default=None,
    )
    encoding = legacy[0] if best is None else best.encoding
    if best is None or not best.bom:
        guess = f"is not marked as Unicode and is read as {encoding}"
        say(f"{file} {guess}. If that is wrong, pass --encoding.")
    return content.decode(encoding, "replace")


def findings_json(findings: DemoFindings) -> dict[str, Any]:
    """Convert the findings to a JSON object. `wrong` lists the miscounted words."""
    top = [word for word, _ in findings.expected.most_common(_TOP)]
    return {
        "exact": findings.exact,
        "total": {"expected": findings.expected.total(), "counted": sum(findings.counted.values())},
        "distinct": len(findings.expected),
        "top": {word: _pair(findings, word) for word in top},
        "wrong": {word: _pair(findings, word) for word in findings.wrong},
        "probe": {"expected": findings.probe_expected, "counted": findings.probe_counted},
        "seconds": round(findings.seconds, 3),
        "increments_per_s": round(findings.expected.total() / findings.seconds),
        "killed": findings.killed,
        "pause_ms": round(findings.pause_ms, 1),
        "usual_ms": round(findings.usual_ms, 2),
        "governments": [
            {"when": when, "at_s": round(at_s, 3), **government_json(government)}
            for when, at_s, government in findings.milestones
        ],
        "digests": findings.digests,
        "reflects": findings.reflects,
    }


def _pair(findings: DemoFindings, word: str) -> dict[str, int | None]:
    return {"expected": findings.expected[word], "counted": findings.counted.get(word)}


def show(findings: DemoFindings) -> None:
    """Print the findings as tables, followed by whether all counts are exact."""
    print_table("Words", _counts(findings))
    print_table("Governments", _governments(findings.milestones))
    states = table("citizen", "log applied up to", "state digest")
    for citizen, digest in findings.digests.items():
        states.add_row(citizen, findings.reflects, beginning(digest or "none", 32))
    print_table("States", states)
    total = findings.expected.total()
    print_line(
        f"{total:,} increments of {len(findings.expected):,} counters in {findings.seconds:.1f} s "
        f"({total / findings.seconds:,.0f}/s). After the leader {findings.killed} was killed, no "
        f"increment was acknowledged for {findings.pause_ms:.0f} ms; usually one takes "
        f"{findings.usual_ms:.1f} ms."
    )
    if findings.exact:
        print_line("Every count is exact, and all citizens have the same state.", "green")
    else:
        print_line(
            f"NOT EXACT: {len(findings.wrong)} counters are wrong; the probe counter is "
            f"{findings.probe_counted} instead of {findings.probe_expected}; the citizens have "
            f"{len(set(findings.digests.values()))} different states.",
            "bold red",
        )


def _governments(milestones: list[Milestone]) -> Table:
    rows = table("when", "at", "government", "majority", "minority", "constituents")
    for when, at_s, government in milestones:
        seats = (government.majority, government.minority, government.constituents)
        rows.add_row(when, f"{at_s:.1f} s", str(government.position), *map(" ".join, seats))
    return rows


def _counts(findings: DemoFindings) -> Table:
    shown = table("word", "collections.Counter", "island", "", right=(1, 2))
    rows = [(word, count) for word, count in findings.expected.most_common(_TOP)]
    rows += [(word, findings.expected[word]) for word in findings.wrong[:_TOP]]
    for word, count in rows:
        counted = findings.counted.get(word)
        verdict = "=" if counted == count else "WRONG"
        shown.add_row(cell(word), f"{count:,}", f"{counted or 0:,}", verdict)
    rest = len(findings.expected) - len(rows)
    total, counted = findings.expected.total(), sum(findings.counted.values())
    if rest > 0:
        verdict = "" if findings.wrong else "="
        shown.add_row(f"… and {rest:,} more words", "", "", verdict)
    verdict = "=" if total == counted else "WRONG"
    shown.add_row("total", f"{total:,}", f"{counted:,}", verdict, style="bold")
    return shown
