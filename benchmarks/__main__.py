"""Run a benchmark and print its results next to their targets."""

import sys
from json import loads
from pathlib import Path
from typing import Annotated
from unittest import SkipTest

import typer
from rich.console import Console

from benchmarks import core as core_figures
from benchmarks import procession as procession_figures
from benchmarks import standard as standard_figures
from benchmarks.report import TARGETS, Report, Value

app = typer.Typer(help=__doc__, no_args_is_help=True, add_completion=False)
Json = Annotated[Path | None, typer.Option("--json", help="Write the figures to this file.")]


def _finish(report: Report, console: Console, path: Path | None) -> None:
    report.show(console)
    if path is not None:
        report.write(path)


@app.command()
def core(json: Json = None, trials: int = 7, rounds: int = 3) -> None:
    """Measure protocol throughput with five Legislators in one process, without a network."""
    console = Console(file=sys.stdout)
    _finish(core_figures.measure(console, trials, rounds), console, json)


@app.command()
def procession(json: Json = None, trials: int = 7) -> None:
    """Compare the throughput of the log's queue with deque and asyncio.Queue."""
    console = Console(file=sys.stdout)
    _finish(procession_figures.measure(console, trials), console, json)


@app.command()
def actors(json: Json = None, trials: int = 5, kills: int = 5, many: int = 1_000_000) -> None:
    """Compare durable actors with a plain Ray actor.

    Measures calls, messages, pauses during host changes, CPU time and large states. `--many` sets
    the number of actors in the large group and of items in the large collection.
    """
    from benchmarks.actors import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, trials, kills, many), console, json)


@app.command()
def disk(
    json: Json = None,
    parts: str = "bytes,runs,overwrite,release",
    gb: float = 6.0,
    runs: int = 1_000_000,
    items: int = 1_000_000,
    pairs: int = 10,
    cache_bytes: int | None = None,
) -> None:
    """Measure stored islands with a large state, on the working directory's disk.

    The `bytes` part compares `--gb` GB of runs and collections with a tenth as much, then clears a
    collection of `--items` items. `runs` compares `--runs` small finished runs with a tenth as
    many. `overwrite` overwrites a tenth of `--gb` five times. `release` compares small-state
    throughput with 0.12.0 in `--pairs` paired trials, and needs the Git history. `join` measures
    only the join from the `runs` part.

    `--cache-bytes` sets `Limits.cache_bytes`. A small value moves even a small state to disk.
    """
    from benchmarks.disk.parts import Benchmark, Options, Refused
    from paxos_ray import Limits

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    limits = Limits() if cache_bytes is None else Limits(cache_bytes=cache_bytes)
    options = Options(parts.split(","), round(gb * 1e9), runs, items, pairs, limits)
    benchmark = Benchmark(console, options)
    try:
        benchmark.run()
    except (Refused, SkipTest) as error:
        typer.echo(str(error), err=True)
        raise typer.Exit(1) from None
    finally:
        _finish(benchmark.report, console, json)  # keep earlier results after a late error


@app.command()
def gateway(json: Json = None, trials: int = 7) -> None:
    """Compare a gateway's client with a client on a node, and with a client of a folder."""
    from benchmarks.gateway import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, trials), console, json)


@app.command()
def replies(json: Json = None, trials: int = 15) -> None:
    """Compare the latency of `run.ask` with sending a signal and receiving its output."""
    from benchmarks.replies import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, trials), console, json)


@app.command()
def detached_steps(json: Json = None, trials: int = 3) -> None:
    """Run only the detached-step part of `workflows`."""
    from benchmarks.detached_steps import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, trials), console, json)


@app.command()
def workflows(json: Json = None, trials: int = 3, waiting: int = 100_000) -> None:
    """Compare workflows with DBOS and plain Ray.

    Measures steps, streamed tokens, replay, and the cost of `--waiting` waiting runs. Needs
    `pip install dbos`.
    """
    from benchmarks.workflows import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, trials, waiting), console, json)


@app.command()
def embedded(
    json: Json = None,
    trials: int = 9,
    idle_s: float = 30.0,
    runs: int = 1_000_000,
    filled: Path | None = None,
) -> None:
    """Compare an embedded island with DBOS on SQLite, on the working directory's disk.

    Measures startup time, memory, run latency, idle CPU usage, and startup time with `--runs`
    finished runs. `--filled FOLDER` keeps the island with those runs for reuse. `--runs 0` and
    `--idle-s 0` skip the corresponding parts. Needs `pip install dbos`.
    """
    from benchmarks.embedded.compare import measure

    console = Console(file=sys.stdout)
    _finish(measure(console, trials, idle_s, runs, filled), console, json)


@app.command()
def instructions(json: Json = None, runs: int = 50) -> None:
    """Count CPU instructions per step and per run, compared with earlier releases.

    Profiles the host and the store during `--runs` ten-step runs, and a citizen while one-step runs
    start and expire. Needs `apt-get install valgrind` and the Git history.
    """
    from benchmarks.instructions import measure

    console = Console(file=sys.stdout)
    try:
        _finish(measure(console, runs), console, json)
    except (FileNotFoundError, SkipTest) as error:
        typer.echo(str(error), err=True)
        raise typer.Exit(1) from None


@app.command()
def run_values(json: Json = None, trials: int = 3, results: int = 50) -> None:
    """Run only the large-value part of `workflows`.

    `--results` sets the number of large results, each of which uses 300 MB of disk space.
    """
    from benchmarks.run_values import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, trials, results), console, json)


@app.command()
def limits(json: Json = None, trials: int = 3, queued: int = 100_000) -> None:
    """Measure step limits, with and without kills, and `--queued` runs behind `max_runs`."""
    from benchmarks.limits import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, trials, queued), console, json)


@app.command()
def admission(
    json: Json = None, trials: int = 3, queued: int = 10_000, tenants: int = 10_000
) -> None:
    """Measure how tenants affect each other.

    Times a run while another tenant has `--queued` runs waiting, and an admission while `--tenants`
    tenants are waiting.
    """
    from benchmarks.admission import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, trials, queued, tenants), console, json)


@app.command()
def pinned_runs(json: Json = None, versions: int = 50, releases: int = 500) -> None:
    """Measure open runs on `--versions` versions, and growth over `--releases` releases."""
    from benchmarks.pinned_runs import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, versions, releases), console, json)


@app.command()
def source(json: Json = None, modules: int = 500, releases: int = 200, trials: int = 15) -> None:
    """Measure an application of `--modules` modules that is deployed from source.

    Compares calls and steps with pickled code, and reports the size of a release and a host's
    memory after `--releases` releases.
    """
    from benchmarks.source import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, modules, releases, trials), console, json)


@app.command()
def http(json: Json = None, calls: int = 2_000, streams: int = 1_000, left: int = 10_000) -> None:
    """Measure the HTTP router under uvicorn.

    Reports call overhead, the thread count with `--streams` open streams, and memory after `--left`
    clients have disconnected. Needs `pip install '.[http]'`.
    """
    from benchmarks.http_router import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, calls, streams, left), console, json)


@app.command()
def search(json: Json = None, runs: int = 1_000_000, trials: int = 15) -> None:
    """Time the first page of a search of `--runs` runs in a state file, compared with 10,000."""
    from benchmarks.search import measure

    console = Console()
    _finish(measure(console, runs, trials), console, json)


@app.command()
def large_put(json: Json = None, trials: int = 5) -> None:
    """Compare a 200 MB `large_map.put` with writing three synced files (part of `workflows`)."""
    from benchmarks.large_put import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, trials), console, json)


@app.command()
def large_state(json: Json = None, trials: int = 5, parts: str | None = None) -> None:
    """Compare durable actors that hold much data with plain Ray actors, on a stored island.

    `--parts` is a comma-separated list, such as `replay-buffer`. By default, runs all parts.
    """
    from benchmarks.large_state import PARTS, measure

    chosen = parts.split(",") if parts else list(PARTS)
    if not set(chosen) <= set(PARTS):
        raise typer.BadParameter(f"the parts are {', '.join(PARTS)}")
    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, trials, chosen), console, json)


@app.command()
def backups(json: Json = None, mb: int = 300, trials: int = 5) -> None:
    """Compare backups of an embedded island with 0.15.0, for `--mb` MB of state.

    Uses the working directory's disk, and needs the Git history.
    """
    from benchmarks.backups.compare import measure

    console = Console(file=sys.stdout)
    try:
        _finish(measure(console, mb, trials), console, json)
    except SkipTest as error:
        typer.echo(str(error), err=True)
        raise typer.Exit(1) from None


@app.command()
def archive(json: Json = None, seconds: float = 30.0, per_s: int = 1000, trials: int = 3) -> None:
    """Measure the archive's lag under load, and its effect on write throughput.

    Needs `pip install '.[dev]'` for the S3 server.
    """
    from benchmarks.archive import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, seconds, per_s, trials), console, json)


@app.command()
def metrics(json: Json = None, trials: int = 8) -> None:
    """Measure the effect of metrics on write throughput."""
    from benchmarks.metrics import measure

    console = Console(file=sys.stdout)
    _finish(measure(console, trials), console, json)


@app.command()
def dashboard(svg: Path = Path("docs/metrics.svg")) -> None:
    """Draw the Grafana dashboard's panels while injecting faults into an island.

    Needs `apt-get install prometheus`. Takes 6 minutes.
    """
    from benchmarks.dashboard import draw

    try:
        draw(Console(file=sys.stdout), svg)
    except FileNotFoundError as error:
        typer.echo(str(error), err=True)
        raise typer.Exit(1) from None


@app.command()
def counters(json: Json = None, trials: int = 7, kills: int = 10) -> None:
    """Compare counters with a plain Ray actor and a chain of Ray calls, and time failovers."""
    from benchmarks.counters import measure  # imports Ray, which `core` does not need

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, trials, kills), console, json)


@app.command()
def overload(
    json: Json = None, seconds: float = 60.0, clients: int = 5, stream_mib: int = 2
) -> None:
    """Check memory usage and for lost writes at full load, while a replica keeps pausing.

    `--stream-mib 16` matches an island's default, but takes longer to fill.
    """
    from benchmarks.overload import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, seconds, clients, stream_mib), console, json)


@app.command()
def peers(json: Json = None, rounds: int = 5, kills: int = 3) -> None:
    """Compare writes to a counter and a durable actor with other systems on this machine.

    The others are a plain Ray actor, etcd, PySyncObj, Redis and DBOS. Systems that are not
    installed are skipped. To include all of them, run `apt-get install etcd-server redis-server`
    and `pip install grpcio pysyncobj redis hiredis dbos`.
    """
    from benchmarks.peers.compare import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, rounds, kills), console, json)


@app.command()
def dead_holders(json: Json = None, kills: int = 5) -> None:
    """Compare the time from the loss of a lock's holder to the next grant with etcd's.

    The holder is a killed actor, a killed client of a gateway or, as root, a driver on a lost node.
    To include etcd, run `apt-get install etcd-server etcd-client` and `pip install grpcio`.
    """
    from benchmarks.peers.dead_holders import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, kills), console, json)


@app.command()
def engines(json: Json = None, rounds: int = 3, keep_s: float = 60) -> None:
    """Compare workflow latency and throughput with Temporal and with DBOS on PostgreSQL.

    Throughput is measured while runs expire as fast as they start, after `--keep-s` seconds. Needs
    an otherwise idle machine, and takes about ten minutes per round.

    Uses the working directory's disk, and skips engines that are not installed. To include both,
    install the Temporal CLI, `apt-get install postgresql` and `pip install temporalio dbos`."""
    from benchmarks.engines.compare import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, rounds, keep_s), console, json)


@app.command()
def chart(
    figures: Annotated[Path, typer.Argument(exists=True, dir_okay=False)],
    svg: Path = Path("docs/comparison.svg"),
) -> None:
    """Draw the comparison chart from a file written by `peers --json`."""
    from benchmarks.peers.chart import draw

    svg.write_text(draw(loads(figures.read_text())), encoding="utf-8")


@app.command()
def releases(
    json: Json = None,
    versions: str = "0.7.0,0.8.0,0.9.0",
    rounds: int = 150,
    pipelined_rounds: int = 8,
) -> None:
    """Compare calls and reads in this checkout with earlier releases (0.6.0 or later).

    The versions take turns, and each is compared with the previous one. The targets for pipelined
    durable actor calls need only `--versions 0.7.0`.
    """
    from benchmarks.releases.compare import measure

    console = Console(file=sys.stdout)
    _finish(measure(console, versions.split(","), rounds, pipelined_rounds), console, json)


@app.command()
def short_runs(
    json: Json = None, stored: int = 250_000, runs: int = 9_000, cache_bytes: int | None = None
) -> None:
    """Compare one-step runs with 0.14.0 and with DBOS on PostgreSQL.

    Each system starts with `--stored` finished runs. The batch workload uses `--runs` runs, and the
    other workloads use fewer. `--cache-bytes` sets `Limits.cache_bytes`. Uses the working
    directory's disk, and needs the Git history.
    """
    from benchmarks.short_runs.compare import measure
    from paxos_ray import Limits

    console = Console(file=sys.stdout)
    _finish(measure(console, stored, runs, cache_bytes or Limits().cache_bytes), console, json)


@app.command()
def side_by_side(
    json: Json = None,
    parts: str = "step,lone,use,queued,waiting,states,join",
    versions: str = "0.13.0",
    trials: int = 3,
    runs: int = 100_000,
    gb: float = 0.6,
) -> None:
    """Compare selected results of other benchmarks between this checkout and earlier releases.

    `step` times a step under a limit, `use` measures a full limit's utilization, and `queued` times
    admission with `--runs` queued runs, as in `limits`. `waiting` times host failover with the same
    number of waiting runs, as in `workflows`. `states` measures write throughput for large states,
    as in `actors`. `join` measures a citizen's peak memory with `--gb` GB of state, as in `disk`.
    `lone` times one-step runs with one caller, as in `engines`.

    Uses the working directory's disk, and needs the Git history.
    """
    from benchmarks.side_by_side.compare import measure
    from benchmarks.side_by_side.parts import PARTS, Options

    if unknown := sorted(set(parts.split(",")) - set(PARTS)):
        raise typer.BadParameter(f"unknown part {unknown[0]!r}: choose from {', '.join(PARTS)}")
    console = Console(file=sys.stdout)
    options = Options(trials, runs, round(gb * 1e9))
    _finish(measure(console, parts.split(","), versions.split(","), options), console, json)


@app.command()
def wide(
    json: Json = None,
    only: str = "",
    versions: str = "0.18.0",
    trials: int = 5,
    embedded: bool = False,
) -> None:
    """Compare each feature with an obvious floor, on a small input and on 100 times as much.

    `--only` selects rows whose names contain one of the given words, such as `map,query`. The
    islands are on Ray, unless you pass `--embedded`. Uses the working directory's disk, and needs
    Linux and, unless `--versions` is empty, the Git history.
    """
    from benchmarks.wide.compare import measure
    from benchmarks.wide.rows import ROWS

    names = [name for name in ROWS if any(word in name for word in only.split(","))]
    if not names:
        raise typer.BadParameter(f"choose from {', '.join(ROWS)}", param_hint="--only")
    console = Console(file=sys.stdout)
    report = measure(console, names, versions.replace(",", " ").split(), trials, embedded)
    Report(report.figures).show(console)  # the table already has the details
    if json is not None:
        report.write(json)


@app.command()
def launch(json: Json = None, rounds: int = 3, stored: bool = False) -> None:
    """Time a new program's `launch`, its first result and an empty detached step.

    Compares them with 0.14.0, so it needs the Git history. With `--stored`, the island uses the
    working directory's disk.
    """
    from benchmarks.launch.compare import measure

    console = Console(file=sys.stdout)
    _finish(measure(console, rounds, stored), console, json)


@app.command()
def reads(json: Json = None, trials: int = 3) -> None:
    """Measure read throughput at each consistency level, with 1, 3 and 5 citizens."""
    from benchmarks.reads import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, trials), console, json)


@app.command()
def scale(json: Json = None, most: int = 50, trials: int = 3, handovers: int = 10) -> None:
    """Scale from 3 citizens to `--most` and back, measuring time, latency and handover pauses."""
    from benchmarks.scale import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    sizes = (*(size for size in (3, 7, 25) if size < most), most)
    _finish(measure(console, sizes, trials, handovers), console, json)


@app.command()
def sessions(json: Json = None, clients: int = 10_000) -> None:
    """Measure the memory and snapshot size of sessions that are used once and never closed.

    Runs without Ray.
    """
    from benchmarks.sessions import measure

    console = Console(file=sys.stdout)
    _finish(measure(console, clients), console, json)


@app.command()
def size(
    json: Json = None,
    parts: str = "100000,1000000,3000000",
    kinds: str = "map,queue,class",
) -> None:
    """Measure islands that hold a large map, queue or replicated class instance.

    `--parts` lists the element counts. Reports another client's maximum latency, elections,
    durations and memory while citizens are replaced and the whole object is read.
    """
    from benchmarks.size import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    sizes = [int(each) for each in parts.split(",")]
    _finish(measure(console, sizes, kinds.split(",")), console, json)


@app.command()
def failover(
    json: Json = None, faults: int = 10, only: str = "", busy: int = 0, age_s: float = 0.0
) -> None:
    """Measure the pause after losing the leader or its node, in network namespaces.

    `--only` takes a comma-separated list of faults: killed, frozen, cut, and cut_new, which is a
    partition `--age-s` seconds after a launch. `--busy` sets the number of processes that compete
    for the CPUs. Needs root.
    """
    from benchmarks.failover import KINDS, measure

    kinds = only.split(",") if only else list(KINDS)
    if not set(kinds) <= set(KINDS):
        raise typer.BadParameter(f"choose from {', '.join(KINDS)}", param_hint="--only")
    console = Console(file=sys.stdout)
    _finish(measure(console, kinds, faults, busy, age_s), console, json)


@app.command()
def node_loss(json: Json = None, faults: int = 3, only: str = "") -> None:
    """Measure how long counters, actors and runs wait when nodes or links are lost. Needs root.

    `--only` takes a comma-separated list. One of three nodes is cut off, and it runs: coordinator
    (and one of two hosts), other (the other host), only_host, or step_and_singleton. The faults
    second_loss and both_relays use five nodes. They and relay_link hit etcd too if it is installed.
    """
    from benchmarks import majority
    from benchmarks.node_loss import KINDS, measure

    known = (*KINDS, *majority.KINDS)
    kinds = only.split(",") if only else list(known)
    if not set(kinds) <= set(known):
        raise typer.BadParameter(f"choose from {', '.join(known)}", param_hint="--only")
    console = Console(file=sys.stdout)
    report = Report()
    for each_known, each_measure in ((KINDS, measure), (majority.KINDS, majority.measure)):
        if chosen := [kind for kind in kinds if kind in each_known]:
            for key, values in each_measure(console, chosen, faults).items():
                (report.figures if key in TARGETS else report.details)[key] = values
    _finish(report, console, json)


@app.command()
def calm(json: Json = None, minutes: float = 10.0, busy: int = 8) -> None:
    """Measure a healthy island's idle CPU usage, and count spurious elections.

    Elections are counted while `--busy` other processes spin for `--minutes` minutes.
    """
    from benchmarks.calm import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, minutes, busy), console, json)


@app.command()
def soak(json: Json = None, minutes: float = 30.0) -> None:
    """Measure the memory of three stored citizens during `--minutes` of light traffic."""
    from benchmarks.soak import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, minutes), console, json)


@app.command()
def working(json: Json = None, trials: int = 5, demos: int = 3) -> None:
    """Compare an island with a plain actor on busy cores, and time the demo's failover."""
    from benchmarks.working import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, trials, demos), console, json)


@app.command()
def trips(json: Json = None, increments: int = 300) -> None:
    """Compare an increment with the round-trip time, on nodes that are a millisecond apart.

    Needs root and `apt-get install vde-switch vde-wirefilter`.
    """
    from benchmarks.trips import measure
    from tests.cluster.network import NoNamespaces

    console = Console(file=sys.stdout)
    try:
        _finish(measure(console, increments), console, json)
    except NoNamespaces as error:
        typer.echo(str(error), err=True)
        raise typer.Exit(1) from None


@app.command()
def network(
    json: Json = None,
    ms: str = "2,40",
    only: str = "",
    seconds: float = 3.0,
    jitter_ms: int = 0,
    loss_percent: float = 0.0,
) -> None:
    """Compare latency with etcd, on links with the round-trip times in `--ms`.

    `--only` selects rows whose names contain one of the given words, such as `write,first,run`.
    Needs root and `apt-get install etcd-server iputils-ping vde-switch vde-wirefilter`.
    """
    from benchmarks.network.compare import ROWS, Options, measure
    from tests.cluster.network import NoNamespaces

    console = Console(file=sys.stdout)
    keys = [key for key in ROWS if any(word in key for word in only.split(","))]
    options = Options(keys, seconds, jitter_ms, loss_percent)
    try:
        _finish(measure(console, list(map(int, ms.split(","))), options), console, json)
    except NoNamespaces as error:
        typer.echo(str(error), err=True)
        raise typer.Exit(1) from None


@app.command()
def slow(json: Json = None, only: str = "") -> None:
    """Compare write latency with etcd while one of three replicas is slow.

    `--only` selects cases whose names contain the given word, such as leader or disk. Needs root
    and `apt-get install etcd-server strace vde-switch vde-wirefilter`.
    """
    from benchmarks.slow import CASES, measure
    from tests.cluster.network import NoNamespaces

    console = Console(file=sys.stdout)
    try:
        _finish(measure(console, [key for key in CASES if only in key]), console, json)
    except NoNamespaces as error:
        typer.echo(str(error), err=True)
        raise typer.Exit(1) from None


@app.command()
def standard(json: Json = None, trials: int = 3) -> None:
    """Measure each standard object's throughput with 100 and 100,000 elements."""
    details: dict[str, Value] = {**standard_figures.measure(trials)}
    _finish(Report(details=details), Console(file=sys.stdout), json)


@app.command()
def objects(json: Json = None, trials: int = 5) -> None:
    """Measure replicated classes: call and exception costs, and pauses with 100 MB of state."""
    from benchmarks.objects import measure

    console = Console(file=sys.stdout)
    _finish(measure(console, trials), console, json)


@app.command()
def storage(json: Json = None, trials: int = 5, size_mb: int = 1_000) -> None:
    """Measure writes and full restarts of stored islands, on the working directory's disk.

    `--size-mb 0` skips the large-state measurements.
    """
    from benchmarks.storage import measure

    console = Console(file=sys.stdout)  # keeps printing while Ray's output is hidden
    _finish(measure(console, trials, size_mb), console, json)


if __name__ == "__main__":
    app()
