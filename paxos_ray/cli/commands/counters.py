"""`paxos-ray counter increment` and `paxos-ray counter value`."""

from typing import Annotated, Any, Literal

import typer

from paxos_ray.cli import cluster, secret
from paxos_ray.cli.exact import LARGE_BITS
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import (
    TIMEOUT_S,
    Address,
    IslandName,
    Json,
    Timeout,
    integer,
)
from paxos_ray.cli.output.render import print_json, print_line

CounterName = Annotated[str, typer.Argument(metavar="COUNTER", help="The name of the counter.")]


def increment(
    name: IslandName,
    counter: CounterName,
    n: Annotated[
        int, typer.Argument(metavar="N", help="The amount; may be negative.", parser=integer())
    ] = 1,
    address: Address = None,
    timeout: Timeout = TIMEOUT_S,
    as_json: Json = False,
) -> None:
    """Increment a counter exactly once and print its new value."""
    with cluster.running(address):
        result = secret.attach(name).counter(counter).increment(n, timeout_s=timeout)
    _print(name, counter, result, as_json)


def value(
    name: IslandName,
    counter: CounterName,
    address: Address = None,
    timeout: Timeout = TIMEOUT_S,
    as_json: Json = False,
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
    with cluster.running(address):
        value = secret.attach(name).counter(counter).value.options(consistency=consistency)
        # The API treats an unknown counter as 0, but a CLI user may have mistyped the name.
        response: Any = value.remote()
        result = response.if_unknown(None).result(timeout_s=timeout)
    if result is None:
        message = f"island {name!r} has no counter {counter!r}: it was never incremented"
        raise CommandError(message, Exit.REFUSED)
    _print(name, counter, result, as_json)


def _print(island: str, counter: str, value: int, as_json: bool) -> None:
    if as_json:
        shown = value if value.bit_length() <= LARGE_BITS else hex(value)
        print_json({"island": island, "counter": counter, "value": shown})
    else:
        print_line(str(value))
