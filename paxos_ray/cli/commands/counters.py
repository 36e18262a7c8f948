"""`paxos-ray counter increment` and `paxos-ray counter value`."""

from typing import Annotated, Any, Literal

import typer

from paxos_ray.cli.commands.targets import IslandTarget
from paxos_ray.cli.exact import LARGE_BITS
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import (
    integer,
)

CounterName = Annotated[str, typer.Argument(metavar="COUNTER", help="The name of the counter.")]


def increment(
    target: IslandTarget,
    counter: CounterName,
    n: Annotated[
        int, typer.Argument(metavar="N", help="The amount; may be negative.", parser=integer())
    ] = 1,
) -> None:
    """Increment a counter exactly once and print its new value."""
    with target.attached() as island:
        result = island.counter(counter).increment(n, timeout_s=target.timeout)
    _print(target, counter, result)


def value(
    target: IslandTarget,
    counter: CounterName,
    eventual: Annotated[
        bool,
        typer.Option(
            "--eventual",
            help="Read from any citizen. Works without a majority, but the value may be stale.",
        ),
    ] = False,
) -> None:
    """Print the value of a counter, including all acknowledged increments."""
    consistency: Literal["eventual", "linearizable"] = "eventual" if eventual else "linearizable"
    with target.attached() as island:
        value = island.counter(counter).value.options(consistency=consistency)
        # The API treats an unknown counter as 0, but a CLI user may have mistyped the target.name.
        response: Any = value.remote()
        result = response.if_unknown(None).result(timeout_s=target.timeout)
    if result is None:
        message = f"island {target.name!r} has no counter {counter!r}: it was never incremented"
        raise CommandError(message, Exit.REFUSED)
    _print(target, counter, result)


def _print(target: IslandTarget, counter: str, value: int) -> None:
    shown = value if value.bit_length() <= LARGE_BITS else hex(value)
    target.print_result(value, counter=counter, value=shown)
