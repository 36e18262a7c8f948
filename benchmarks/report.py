"""Benchmark results and their targets, printed as a table or written as JSON."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from time import perf_counter
from typing import NamedTuple

from rich.console import Console
from rich.table import Table

Value = float | str | list[float] | dict[str, float]


class Target(NamedTuple):
    """A figure's key, what it measures, its unit, and the bound that it must reach."""

    key: str
    what: str
    unit: str
    bound: float
    at_most: bool

    def format_bound(self) -> str:
        """Format the bound, for example as `≤ 1.50 ×`."""
        return f"{'≤' if self.at_most else '≥'} {_number(self.bound)} {self.unit}"

    def format_result(self, value: float | list[float]) -> str:
        """Format the value, or a list's median, in green if it meets the target and red if not."""
        reached = median(value) if isinstance(value, list) else value
        good = reached <= self.bound if self.at_most else reached >= self.bound
        return f"[{'green' if good else 'red'}]{_number(reached)} {self.unit}[/]"


_OF_A_FILLED_ISLAND = (
    Target("memory_mb", "a citizen's peak: kill, join, backup", "MB", 600, True),
    Target("memory_mb_over_tenth", "the same ÷ at a tenth of the size", "×", 1.3, True),
    Target("kill_s_over_tenth", "all killed → next write ÷ at a tenth", "×", 1.5, True),
    Target("shutdown_s_over_tenth", "shutdown ÷ at a tenth", "×", 1.5, True),
    Target("launch_s_over_tenth", "launch ÷ at a tenth", "×", 1.5, True),
    Target("new_runs_per_s_over_tenth", "new runs ÷ at a tenth, rates", "×", 0.8, False),
    Target("join_over_copy", "a join ÷ copying and syncing the files", "×", 4, True),
    Target("join_wait", "longest wait in a join ÷ without", "×", 3, True),
    Target("files_over_state", "a citizen's files ÷ the state", "×", 1.7, True),
)

TARGETS = {
    target.key: target
    for target in (
        Target("core.queued_per_s", "5 Legislators, 2,000 entries at a time", "/s", 50_000, False),
        Target(
            "core.one_at_a_time_per_s", "sequential entries, learned by all 5", "/s", 5_000, False
        ),
        Target("core.simulated_messages_per_s", "simulator messages", "/s", 30_000, False),
        Target("core.growth", "time per entry, 1,000,000 ÷ 10,000 entries", "×", 1.1, True),
        Target("core.linearizability_10k_s", "10,000 calls by 10 clients checked", "s", 10, True),
        Target("procession.push_shift_over_deque", "push + shift ÷ deque, rates", "×", 0.25, False),
        Target("procession.search_over_scan", "scan ÷ search, 1,000,000 nodes", "×", 1_000, False),
        Target("counters.increment_p50_over_plain", "increment ÷ plain actor call", "×", 1, True),
        Target("counters.increment_by_ray_p50_over_plain", "the same without lines", "×", 11, True),
        Target("counters.value_p50_over_plain", "value() ÷ plain actor call", "×", 0.85, True),
        Target("counters.object_p50_over_plain", "object call ÷ plain call", "×", 1.4, True),
        Target("counters.lock_p50_over_plain", "lock taken and released ÷ plain", "×", 2.3, True),
        Target("counters.increment_p50_over_bare_chain", "increment ÷ bare chain", "×", 0.2, True),
        Target("counters.pipelined_over_plain", "pipelined ÷ plain actor, rates", "×", 30, False),
        Target("counters.recorded_over_unrecorded", "recorded ÷ not, rates", "×", 0.9, False),
        Target("counters.secret_over_open", "with a secret ÷ without, rates", "×", 0.8, False),
        Target("objects.pause_dict_ms", "pause while copying a 100 MB dict", "ms", 250, True),
        Target("objects.pause_bytes_ms", "the same for a single value", "ms", 250, True),
        Target("objects.call_p50_over_increment", "object call ÷ increment", "×", 1.8, True),
        Target("objects.growth_pause_ms", "longest call while scaling up", "ms", 250, True),
        Target("counters.failover_ms", "leader killed → next increment, median", "ms", 45, True),
        Target("counters.coordinator_failover_ms", "coordinator killed, the same", "ms", 50, True),
        Target("locks.dead_holder_ms", "a lock's holder killed → next grant", "ms", 2_000, True),
        Target("overload.rss_growth", "memory of any process, end ÷ after a third", "×", 1.1, True),
        Target("soak.growth", "a citizen's memory, end ÷ start", "×", 1.3, True),
        Target("reads.held_session_growth", "session reads, 5 citizens ÷ 1, rates", "×", 3, False),
        Target("reads.held_eventual_growth", "the same for eventual reads", "×", 3, False),
        Target("scale.handover_ms", "leader leaves → longest pause, median", "ms", 50, True),
        Target("scale.increment_p50_growth", "increment, 50 citizens ÷ 7", "×", 2, True),
        Target("scale.applied_per_s_growth", "pipelined × citizens, the same", "×", 0.5, False),
        Target("sessions.left_over", "memory, 10,000 expired sessions ÷ open", "×", 0.05, True),
        Target("sessions.generations_over_one", "memory, 5th 10,000 ÷ first", "×", 1.1, True),
        Target("size.longest_wait_ms", "large object: maximum latency", "ms", 250, True),
        Target("size.elections", "the same: elections without a fault", "", 0, True),
        Target("size.replaced_s", "the same: killed citizen → whole again", "s", 60, True),
        Target("size.replaced_growth", "that time ÷ at a tenth of the size", "×", 12, True),
        Target("size.memory", "a citizen's peak ÷ at rest", "×", 2, True),
        Target("storage.increment_p50_over_plain", "stored increment ÷ plain call", "×", 1.8, True),
        Target("storage.pipelined_over_memory", "stored ÷ in memory, pipelined", "×", 0.6, False),
        Target("storage.write_over_etcd", "stored increment ÷ etcd's PUT, p50", "×", 1.2, True),
        Target("storage.restart_s", "all processes killed → next increment", "s", 7, True),
        Target("storage.large_restart_s", "the same with a large state", "s", 60, True),
        Target("storage.checkpoint_pause_ms", "longest wait during checkpoints", "ms", 250, True),
        Target("archive.lag_p99_s", "archive lag, p99", "s", 2, True),
        Target(
            "metrics.pipelined_over_none", "pipelined, with metrics ÷ without", "×", 0.98, False
        ),
        Target("archive.pipelined_over_none", "pipelined, archived ÷ not", "×", 0.8, False),
        Target("calm.idle_percent", "idle CPU, three citizens", "%", 10, True),
        Target("calm.elections", "elections on a busy machine", "", 0, True),
        Target("working.calls_per_s_over_plain", "on a busy machine ÷ plain, rates", "×", 5, False),
        Target("working.steps_per_s_over_plain", "tasks that compute, the same", "×", 0.9, False),
        Target("working.first_call_ms_over_plain", "a worker's first call ÷ plain", "×", 15, True),
        Target("working.demo_pause_ms", "the demo kills the leader → pause", "ms", 130, True),
        Target("workflows.step_over_dbos", "sequential step latency ÷ DBOS", "×", 0.7, True),
        Target(
            "workflows.loop_rate_over_dbos",
            "steps of 500 runs ÷ DBOS, rates; both start them in a blocking loop",
            "×",
            8,
            False,
        ),
        Target("workflows.rate_over_dbos", "the same, ours started by remote", "×", 30, False),
        Target("workflows.tasks_over_ray", "5,000 Ray tasks as steps ÷ ray.get", "×", 1.4, True),
        Target("workflows.long_over_short", "a step among 50,000 ÷ among 500", "×", 1.2, True),
        Target("workflows.detached_starts", "starts through 20 kills, 5 deployments", "", 1, True),
        Target(
            "workflows.deployment_beside_over_none", "deployment, 20 steps ÷ none", "×", 1.2, True
        ),
        Target(
            "workflows.detached_step_over_actor", "empty detached step ÷ new actor", "×", 1.5, True
        ),
        Target("workflows.resume_s", "host killed → next step after 10,000", "s", 2, True),
        Target("workflows.awaiting_threads", "threads, 5,000 runs await a step", "", 49, True),
        Target("workflows.waiting_threads", "threads, many runs wait for a signal", "", 49, True),
        Target("workflows.waiting_failover_over_none", "failover with them ÷ not", "×", 1.2, True),
        Target("workflows.token_over_plain", "emitted → follower ÷ plain call", "×", 10, True),
        Target("workflows.ask_over_signal", "ask ÷ a signal and its output", "×", 1.2, True),
        Target("workflows.result_over_put", "a step's 200 MB ÷ large_map.put", "×", 1.3, True),
        Target("workflows.reference_host_mb", "host growth, 50 × 100 MB results", "MB", 100, True),
        Target("workflows.reference_replay", "their replay ÷ with small results", "×", 1.5, True),
        Target("workflows.large_put_over_files", "put 200 MB ÷ 3 synced files", "×", 1.5, True),
        Target(
            "engines.one_step_per_s_over_dbos", "steady runs per second ÷ DBOS", "×", 1.3, False
        ),
        Target("engines.one_step_processor_ms_over_dbos", "CPU per run ÷ DBOS", "×", 1, True),
        Target("instructions.host_over_0.12.0", "a step in the host ÷ 0.12.0", "×", 0.85, True),
        Target("instructions.store_over_0.12.0", "the same in the store", "×", 0.78, True),
        Target("instructions.citizen_over_0.16.0", "a run in a citizen ÷ 0.16.0", "×", 0.67, True),
        Target("search.first_page_growth", "worst first page, many runs ÷ 10,000", "×", 1.5, True),
        Target("pinned.old_step_over_current", "a step on old code ÷ current", "×", 1.1, True),
        Target("pinned.processes", "processes, runs of 50 versions ÷ of one", "×", 1, True),
        Target("pinned.host_mib_growth", "a host, after 500 releases ÷ after 5", "×", 1.2, True),
        Target("pinned.store_bytes_growth", "the store's size, the same", "×", 1.2, True),
        Target("source.call_over_value", "a call from source ÷ by value", "×", 1.05, True),
        Target("source.step_over_value", "a step, the same", "×", 1.05, True),
        Target("source.release_over_application", "a release ÷ all files, bytes", "×", 0.1, True),
        Target("source.host_mib_growth", "a host, after 200 releases ÷ after 5", "×", 1.2, True),
        Target("http.call_over_parts", "a call ÷ (direct call + empty route)", "×", 1.5, True),
        Target("http.threads_growth", "threads, 1,000 open streams ÷ 10", "×", 1, True),
        Target("http.memory_growth", "memory, 10,000 clients have left ÷ 1,000", "×", 1.2, True),
        Target("limits.at_once_over_limit", "concurrent steps ÷ limit, with kills", "×", 1, True),
        Target("limits.per_minute_over_limit", "the same in any minute", "×", 1, True),
        Target("limits.use", "utilization, limit of 20, 100 ms steps", "×", 0.9, False),
        Target("limits.step_over_free", "a step under a limit ÷ without", "×", 1.3, True),
        Target("limits.run_many_over_few", "a run, many are queued ÷ 100", "×", 1.2, True),
        Target("limits.failover_over_none", "failover with them ÷ without", "×", 1.2, True),
        Target("admission.queued_over_alone", "a run during a backlog ÷ alone", "×", 2, True),
        Target("admission.starting_over_alone", "the slowest while it is started", "×", 5, True),
        Target("admission.store_many_over_few", "an admission, many tenants ÷ 10", "×", 1.5, True),
        Target("admission.use", "utilization, limit of 20, 100 ms steps", "×", 0.85, False),
        Target("actors.call_over_plain", "a durable actor's call ÷ plain, p50", "×", 1.3, True),
        Target("actors.stored_call_over_plain", "the same on a stored island", "×", 2.2, True),
        Target("actors.message_over_plain", "a message between actors ÷ plain", "×", 2, True),
        Target("actors.many_pipelined_over_plain", "1,000 actors ÷ plain, rates", "×", 8, False),
        Target("actors.one_pipelined_over_plain", "one actor ÷ plain, rates", "×", 8, False),
        Target("actors.two_hosts_over_one", "methods that compute 5 ms, rates", "×", 1.5, False),
        Target("actors.hot_call_among_many_over_few", "many ÷ 10,000 actors, p50", "×", 1.2, True),
        Target("actors.cold_call_among_many_over_few", "the same, with loading", "×", 1.2, True),
        Target("actors.append_short_over_plain", "append 200 B to 1 MB ÷ plain", "×", 2.5, True),
        Target("actors.append_long_over_plain", "the same to many items", "×", 2.5, True),
        Target("actors.first_read_long_over_tiny", "load 10 of many ÷ of 100 items", "×", 2, True),
        Target("actors.large_change_over_plain", "change of 0.9 MB ÷ plain, p50", "×", 15, True),
        Target("actors.fill_over_disk", "storing new states ÷ a third of disk", "×", 0.2, False),
        Target("actors.idle_bytes", "an actor on a citizen, beyond its state", "B", 500, True),
        Target("actors.host_killed_ms", "one of two hosts killed → pause", "ms", 500, True),
        Target("actors.scaling_wait_ms", "longest wait from 2 to 4 hosts", "ms", 500, True),
        Target("actors.new_code_wait_ms", "longest wait during a deployment", "ms", 500, True),
        *(
            target._replace(key=f"disk.{part}.{target.key}")
            for part in ("bytes", "runs")
            for target in _OF_A_FILLED_ISLAND
        ),
        Target("large_state.row_over_saver", "change a row of 64 MB ÷ saver", "×", 0.25, True),
        Target("large_state.query_over_allowance", "query ÷ (2 compares + a call)", "×", 1, True),
        Target("large_state.gradient_over_files", "a 50 MB gradient ÷ 3 files", "×", 3, True),
        Target("large_state.load_over_file", "load 64 MB ÷ unpickling a file", "×", 5, True),
        Target("large_state.host_memory_over_state", "a host's memory ÷ state", "×", 2.5, True),
        Target("large_state.draw_over_plain", "draw 256 of 50,000 items ÷ plain", "×", 3, True),
        Target("large_state.add_over_plain", "add 1,000 such items ÷ plain", "×", 7, True),
        Target("disk.cold_over_warm_call", "actor on disk ÷ in its host, p50", "×", 2.5, True),
        Target("disk.checkpoint_wait", "longest wait in checkpoints ÷ without", "×", 3, True),
        Target("disk.clear_wait", "the same in clear() of many items", "×", 3, True),
        Target("disk.join_over_copy", "a join of small runs ÷ copying the files", "×", 6, True),
        Target("disk.overwritten_files", "files ÷ state, overwritten 5 times", "×", 1.7, True),
        *(
            Target(f"disk.{where}.{kind}_over_0.12.0", f"{kind} ÷ 0.12.0, rates", "×", bound, False)
            for where, bound in (("stored", 0.95), ("memory", 1))
            for kind in ("steps", "runs", "calls")
        ),
        Target("backups.random_speedup", "backup speed ÷ 0.15.0, random bytes", "×", 2.5, False),
        Target("backups.json_speedup", "the same for JSON", "×", 2.5, False),
        Target("backups.small_rows_speedup", "the same in rows of 400 bytes", "×", 2.5, False),
        Target("launch.launch_over_0.14.0", "launch ÷ 0.14.0", "×", 0.7, True),
        Target("launch.first_result_over_0.14.0", "start → first result, the same", "×", 1, True),
        Target("launch.detached_step_over_0.14.0", "empty detached step, the same", "×", 0.7, True),
        Target("short.rows", "a finished one-step run and its actor", "rows", 6, True),
        Target("short.bytes", "the same in the file", "bytes", 1_700, True),
        Target("short.processor", "a citizen's CPU time ÷ 0.14.0", "×", 1.1, True),
        Target("short.expiry_processor", "the same for its expiry", "×", 1.1, True),
        Target("short.batches", "runs in batches ÷ 0.14.0, rates", "×", 1.0, False),
        Target("short.many_callers", "the same with 64 callers that wait", "×", 1.15, False),
        Target("short.one_caller", "the same with one", "×", 1.25, False),
        Target("releases.pipelined_over_0.7.0", "1,000 actors ÷ 0.7.0, rates", "×", 1.5, False),
        Target("releases.hosts_over_0.7.0", "host CPU time per call ÷ 0.7.0", "×", 0.7, True),
        Target("embedded.first_result_over_dbos", "start → first result ÷ DBOS", "×", 1, True),
        Target("embedded.restart_over_dbos", "the same in a used folder", "×", 1, True),
        Target("embedded.memory_over_dbos", "peak memory by then ÷ DBOS", "×", 1.1, True),
        Target("embedded.one_step_over_dbos", "a one-step run ÷ DBOS", "×", 0.9, True),
        Target("embedded.eleven_steps_over_dbos", "an eleven-step run ÷ DBOS", "×", 0.7, True),
        Target("embedded.client_over_worker", "a client's run ÷ the worker's", "×", 1.5, True),
        Target("embedded.four_clients_over_dbos", "four clients' runs/s ÷ DBOS", "×", 1, False),
        Target("embedded.idle_percent", "idle CPU, share of one core", "%", 1, True),
        Target("embedded.idle_groups_percent", "with 5 groups, 1,000 sleeping runs", "%", 1, True),
        Target("embedded.start_after_stop_many_over_few", "many runs ÷ 1,000", "×", 2, True),
        Target("embedded.start_after_kill_many_over_few", "the same after a kill", "×", 2, True),
        Target("gateway.increment_over_node", "increment ÷ from a node, p50", "×", 1.5, True),
        Target("gateway.actor_call_over_node", "the same for an actor's call", "×", 1.5, True),
        Target("gateway.pipelined_increment_over_node", "pipelined, rates", "×", 0.5, False),
        Target("gateway.pipelined_actor_call_over_node", "the same for an actor", "×", 0.5, False),
        Target("gateway.first_result_over_folder", "start → first result ÷ folder", "×", 1, True),
        Target("wide.step_dicts.30000", "dicts to a step ÷ pickle", "×", 5, True),
        Target("wide.step_frozen_dataclasses.30000", "frozen records ÷ pickle", "×", 5, True),
        Target("wide.step_mutable_dataclasses.30000", "mutable records ÷ pickle", "×", 5, True),
        Target("wide.step_chat_history.1000", "chat history ÷ with key=", "×", 1.5, True),
        Target(
            "wide.keyed_call_dicts.30000", "dicts to a call with a key ÷ without", "×", 1.5, True
        ),
        Target("wide.query_dataclasses.30000", "query of dataclasses ÷ pickle", "×", 1.5, True),
        Target("wide.return_bytes.3000000", "3 MB from a method ÷ from a query", "×", 3, True),
        Target("wide.large_map_put.100", "large_map.put of 100 B ÷ map.put", "×", 2, True),
        Target("trips.beyond_two_ms", "one increment − two round trips", "ms", 2, True),
        Target("failover.killed_ms", "leader's process killed → pause, median", "ms", 60, True),
        Target("failover.frozen_ms", "leader's process frozen, the same", "ms", 250, True),
        Target("failover.cut_ms", "node of leader and coordinator cut off", "ms", 250, True),
        Target("failover.cut_new_ms", "the same, just after a launch", "ms", 250, True),
        Target("node_loss.coordinator.actors_s", "coordinator's node cut → actors", "s", 5, True),
        Target("node_loss.coordinator.workflows_s", "the same → runs", "s", 5, True),
        Target("node_loss.other.actors_s", "another host's node cut → actors", "s", 5, True),
        Target("node_loss.other.workflows_s", "the same → runs", "s", 5, True),
        Target("node_loss.second_loss.counters_s", "a second node cut → counters", "s", 5, True),
        Target("node_loss.both_relays.counters_s", "both relays cut → counters", "s", 5, True),
        Target("node_loss.both_relays.actors_s", "the same → actors", "s", 15, True),
        Target("node_loss.relay_link.actors_s", "the relays' link cut → actors", "s", 5, True),
    )
}


@dataclass
class Report:
    """Benchmark results.

    The keys of `figures` are in `TARGETS`. `details` holds results that have no target.
    """

    figures: dict[str, float | list[float]] = field(default_factory=dict)
    details: dict[str, Value] = field(default_factory=dict)

    @contextmanager
    def part(self, console: Console, title: str) -> Iterator[None]:
        """Run one part of a long benchmark, and print the results it adds even if it fails."""
        console.print(title, highlight=False)
        began = perf_counter()
        with self.printing(console):
            yield
        console.print(f"  took {perf_counter() - began:.0f} s", highlight=False)

    @contextmanager
    def printing(self, console: Console) -> Iterator[None]:
        """Print the results added within the context, along with their targets."""
        known = {*self.figures, *self.details}
        try:
            yield
        finally:
            for key, value in {**self.details, **self.figures}.items():
                if key not in known:
                    line = f"  {key}: {_format_detail(value)}"
                    if key in self.figures:
                        result = TARGETS[key].format_result(self.figures[key])
                        line = f"  {key}: {result} (target {TARGETS[key].format_bound()})"
                    console.print(line, highlight=False)

    def show(self, console: Console) -> None:
        """Print each figure next to its target, using the median for lists."""
        table = Table(title="paxos_ray benchmarks", title_justify="left")
        table.add_column("key", overflow="fold", ratio=3)
        table.add_column("what", ratio=4)
        table.add_column("must reach", justify="right", no_wrap=True)
        table.add_column("reached", justify="right", no_wrap=True)
        for key, value in self.figures.items():
            target = TARGETS[key]
            table.add_row(key, target.what, target.format_bound(), target.format_result(value))
        if self.figures:
            console.print(table)
        lists = {key: value for key, value in self.figures.items() if isinstance(value, list)}
        for name, detail in {**lists, **self.details}.items():
            console.print(f"  {name}: {_format_detail(detail)}", highlight=False)

    def write(self, path: Path) -> None:
        """Write figures and details to a file, as one flat JSON object."""
        path.write_text(json.dumps({**self.figures, **self.details}, indent=2) + "\n")


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 or value == int(value) else f"{value:.2f}"


def _format_detail(value: Value) -> str:
    if isinstance(value, str):
        return value
    if isinstance(value, dict):
        return ", ".join(f"{key} {_number(each)}" for key, each in value.items())
    return ", ".join(map(_number, value)) if isinstance(value, list) else _number(value)
