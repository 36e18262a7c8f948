"""Checks generated programs for many seeds, or one program that a failure printed.

python -m tests.durable.reruns 0 20                     # 20 seeds of every theme
python -m tests.durable.reruns 0 5 --theme undos --ray
python -m tests.durable.reruns --program "Call(body=(Refill(),))"
"""

import argparse
import logging
import sys
from collections import Counter
from contextlib import ExitStack

from tests.durable.reruns import programs
from tests.durable.reruns.oracle import check
from tests.durable.reruns.stages import local_stage, ray_stage
from tests.durable.reruns.strategies import THEMES, Sample, search


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("first_seed", type=int, nargs="?", default=0)
    parser.add_argument("count", type=int, nargs="?", default=1)
    parser.add_argument("--theme", choices=THEMES, action="append", help="default: all")
    parser.add_argument("--size", type=int, default=20, help="programs per seed and theme")
    parser.add_argument("--program", action="append", help="check this program instead")
    parser.add_argument("--ray", action="store_true", help="start Ray, and kill real hosts")
    options = parser.parse_args()
    logging.disable(logging.WARNING)
    logging.getLogger("paxos_ray.failures").setLevel(logging.CRITICAL)

    seeds = range(options.first_seed, options.first_seed + options.count)
    samples = [Sample(t, seed, options.size) for seed in seeds for t in options.theme or THEMES]
    counts: Counter[str] = Counter(programs=0, trials=0, failures=0)
    with ExitStack() as stack:
        if options.ray:
            from tests.support.lean_ray import lean_ray

            stack.enter_context(lean_ray())
        for case in options.program or samples:
            try:
                with ray_stage() if options.ray else local_stage() as stage:
                    if isinstance(case, Sample):
                        counts.update(search(stage, case))
                    else:
                        counts.update(programs=1, trials=check(stage, eval(case, vars(programs))))
            except* AssertionError as errors:
                counts.update(failures=1)
                print(f"{case}: {errors.exceptions[0]}\n", flush=True)  # noqa: T201
    print(", ".join(f"{count} {name}" for name, count in counts.items()))  # noqa: T201
    return 1 if counts["failures"] else 0


if __name__ == "__main__":
    sys.exit(main())
