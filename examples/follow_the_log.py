"""Follow an island's log to see each counter change as soon as it is committed.

python examples/follow_the_log.py
"""

import threading

import ray

import paxos_ray

SALES = [("apples", 3), ("pears", 5), ("apples", 2), ("plums", 7)]


def main() -> None:
    """Follow the sales in the log, then open a second stream where the first left off."""
    ray.init(include_dashboard=False)
    island = paxos_ray.launch("market", citizens=3, progress=False)
    with island.log(timeout_s=60) as stream:  # includes every call made from now on
        threading.Thread(target=sell, args=(island,)).start()
        stock = follow(stream, until=len(SALES))
        since = stream.position
    print(f"sold: {stock}")

    island.counter("pears").increment(1, timeout_s=60)
    with island.log(since, timeout_s=60) as stream:  # nothing is missed in between
        print(f"then: {follow(stream, until=1)}")
    island.shutdown()


def sell(island: paxos_ray.Island) -> None:
    """Sell fruit. Runs in a separate thread."""
    for fruit, number in SALES:
        island.counter(fruit).increment.remote(number)


def follow(stream: paxos_ray.Stream, until: int) -> dict[str, int]:
    """Read `until` operations from the log and return each counter's latest value."""
    seen: dict[str, int] = {}
    count = 0
    for entry in stream:
        for operation in entry.operations:
            print(f"  {operation.object} +{operation.arguments[0]}: {operation.value}")
            seen[operation.object] = operation.value
            count += 1
        if count >= until:
            break
    return seen


if __name__ == "__main__":
    main()
