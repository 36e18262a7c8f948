"""Prints the CPU time per entry and the peak memory of one growth run.

Usage: `python -m benchmarks.growth ENTRIES`.
"""

import json
import resource
import sys
from time import process_time

from benchmarks.core import BATCH, queued
from benchmarks.pure_island import PureIsland


def main(entries: int) -> None:
    """Write `entries` entries to a new island, and print the results as JSON.

    Measures CPU time, because wall-clock time depends on other load, which affects short and long
    runs differently.
    """
    island = PureIsland()
    queued(island, 2)
    started = process_time()
    queued(island, entries // BATCH)
    seconds = process_time() - started
    held = max(len(each.log) for each in island.everybody.values())
    if held > 2 * BATCH:
        raise RuntimeError(f"the log was not trimmed: {held} entries")
    peak_mib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
    result = {"s_per_entry": seconds / entries, "peak_mib": peak_mib}
    sys.stdout.write(json.dumps(result))


if __name__ == "__main__":
    main(int(sys.argv[1]))
