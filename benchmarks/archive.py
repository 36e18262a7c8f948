"""Measures the archive's lag under load and its request rate, using a local S3 server."""

import os
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median, quantiles
from tempfile import TemporaryDirectory
from time import perf_counter, sleep

from rich.console import Console

import paxos_ray
from benchmarks.counters import CITIZENS, INCREMENTS, CheckedCounter, local_ray, rate
from benchmarks.report import Report
from tests.support.s3 import requests_to, s3_server

STEP_S = 0.01
"""The interval between batches of writes."""

SETTLE_S = 3.0
"""How long to let requests for earlier writes finish before counting starts."""


def measure(console: Console, seconds: float, per_s: int, trials: int) -> Report:
    """Measure the archive's lag, request rate and effect on throughput.

    Samples the lag while writing at the given rate for `seconds`, then idles for the same time.
    Finally, compares pipelined writes with an island that has no archive.
    """
    report = Report()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory()))
        os.environ.update(stack.enter_context(s3_server(folder)))  # Ray's processes inherit them
        from s3fs import S3FileSystem

        S3FileSystem().mkdir("islands")
        stack.enter_context(local_ray())
        url = "s3://islands/shop"
        archived = paxos_ray.launch("archived", CITIZENS, archive=url, progress=False)
        stack.callback(archived.shutdown)
        console.print(f"archive: {per_s} writes per second for {seconds:g} s", highlight=False)

        @contextmanager
        def counted(key: str) -> Iterator[None]:
            sleep(SETTLE_S)
            before, began = len(requests_to(folder)), perf_counter()
            yield
            report.details[key] = (len(requests_to(folder)) - before) / (perf_counter() - began)

        with counted("archive.requests_per_s"):
            lags = _lags(archived, seconds, per_s)
        with counted("archive.idle_requests_per_s"):
            sleep(seconds)
        report.figures["archive.lag_p99_s"] = quantiles(lags, n=100)[98]
        report.details["archive.lag_p50_s"] = median(lags)
        memory = paxos_ray.launch("memory", CITIZENS, progress=False)
        stack.callback(memory.shutdown)
        checked_counters = [CheckedCounter(archived), CheckedCounter(memory)]
        ratios = []
        for trial in range(trials + 1):  # the first is a warm-up
            console.print(f"archive: trial {trial} of {trials}", highlight=False)
            one, other = [rate(checked.pipeline, INCREMENTS) for checked in checked_counters]
            ratios.append(one / other)
        report.figures["archive.pipelined_over_none"] = median(ratios[1:])
    return report


def _lags(island: paxos_ray.Island, seconds: float, per_s: int) -> list[float]:
    """Sample the lag while writing at the given rate."""
    done, lags = threading.Event(), []
    prices = island.map("prices")

    def write() -> None:
        began, sent = perf_counter(), 0
        while not done.is_set():
            due = int((perf_counter() - began) * per_s)
            calls = [prices.put.remote(str(n % 1000), f"price {n}") for n in range(sent, due)]
            for call in calls:
                call.result(timeout_s=60)
            sent = max(sent, due)
            sleep(STEP_S)

    thread = threading.Thread(target=write)
    thread.start()
    sleep(2)
    until = perf_counter() + seconds
    while perf_counter() < until:
        archive = island.status().archive
        if archive is not None and archive.lag_s is not None:
            lags.append(archive.lag_s)
        sleep(0.05)
    done.set()
    thread.join()
    return lags
