"""Hints about which command to run next and whether work continues without the command."""

import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import paxos_ray
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.output.render import say

_STATUS_TIMEOUT_S = 10.0


def quoted_command(*arguments: object, address: str | None = None) -> str:
    """Format a `paxos-ray` command in backticks, with the user's `address`, if any."""
    address_option = () if address is None else ("--address", address)
    words = [paxos_ray.redact_url(str(word)) for word in (*arguments, *address_option)]
    return f"`{shlex.join(['paxos-ray', *words])}`"


@contextmanager
def on_timeout(advise: Callable[[], str]) -> Iterator[None]:
    """Append `advise()` to the message of any `TimedOut` raised in the context.

    The advice explains whether the work continues and how to stop it.
    """
    try:
        yield
    except paxos_ray.TimedOut as error:
        raise CommandError(str(error), Exit.TIMEOUT, advise()) from None


@contextmanager
def if_unfinished(advise: Callable[[], str]) -> Iterator[None]:
    """Act like `on_timeout`, and also print the advice after Ctrl-C or SIGTERM.

    Use this for work that the island continues without the command.
    """
    try:
        with on_timeout(advise):
            yield
    except KeyboardInterrupt, SystemExit:
        say(f"paxos-ray: interrupted. {advise()}", style="yellow")
        raise


def scaling(island: paxos_ray.Island, citizens: int, address: str | None) -> str:
    """Return advice for an island that did not scale to `citizens` in time."""
    status_command = quoted_command("status", island.name, address=address)
    try:
        status = island.status(timeout_s=_STATUS_TIMEOUT_S)
    except paxos_ray.PaxosError:
        return f"The island may still be scaling: check with {status_command}."
    if status.population != citizens:
        return f"The island is not scaling: its target is still {status.population} citizens."
    present = len(status.citizens)
    stop = quoted_command("scale", island.name, present, address=address)
    if present == citizens:
        return f"The island continues: {status_command} shows its progress."
    return f"The island continues to scale: {status_command} shows its progress, {stop} stops it."


@contextmanager
def if_renewal_unfinished(
    island: paxos_ray.Island, address: str | None, keeps_level: bool
) -> Iterator[None]:
    """Act like `if_unfinished` for a renewal, and also say what happens to the feature level."""
    keep = quoted_command("renew", island.name, "--keep-level", address=address)
    rollback = (
        "Unless the feature level is kept, an upgrade cannot be rolled back once the last is "
        f"replaced: {keep} keeps it."
    )
    try:
        with on_timeout(lambda: _renewing(island, address, "" if keeps_level else rollback)):
            yield
    except (KeyboardInterrupt, SystemExit) as interrupt:
        from paxos_ray.island.level_keeping import outcome_of  # it imports Ray

        lines = ["paxos-ray: interrupted."]
        if (outcome := outcome_of(interrupt)) is not None:
            raise_level = quoted_command("raise-level", island.name, address=address)
            lines.append(outcome.describe(keep, raise_level))
        say(" ".join(lines), style="yellow")  # first, because the rest waits for the island
        say(_renewing(island, address), style="yellow")
        raise


def _renewing(island: paxos_ray.Island, address: str | None, warning: str = "") -> str:
    """Return advice for a renewal that this command has stopped waiting for.

    The `warning` is added if citizens are still being replaced.
    """
    from paxos_ray.island.viewer import Viewer  # slow to import

    status_command = quoted_command("status", island.name, address=address)
    stop = quoted_command("renew", island.name, "--stop", address=address)
    try:
        is_renewing = bool(Viewer(island).left_to_renew())
    except paxos_ray.PaxosError:
        return f"The renewal may continue: check with {status_command}. {stop} stops it."
    if not is_renewing:
        again = quoted_command("renew", island.name, address=address)
        return (
            "No citizens are being replaced now, but the renewal may be incomplete: "
            f"{status_command} shows the feature level and any different releases, and {again} "
            "starts over."
        )
    return (
        "The island continues to replace its citizens, one at a time, and serves its clients "
        f"meanwhile: {status_command} shows its progress, and {stop} stops it. {warning}"
    ).rstrip()


def kept_level(status: paxos_ray.IslandStatus, address: str | None) -> str:
    """Return a remark on a level that is kept only temporarily, or "". Needs a Ray connection."""
    from paxos_ray.island.level_keeping import is_kept_temporarily  # it imports Ray

    if not is_kept_temporarily(status.republic):
        return ""
    renew = quoted_command("renew", status.name, address=address)
    return (
        f"Feature level {status.level} was kept by an interrupted renewal, so it can also rise "
        f"when {renew} completes. Add --keep-level to prevent that."
    )


def launching(name: str, address: str | None) -> str:
    """Return advice for a launch that timed out."""
    try:
        is_running = name in paxos_ray.islands()
    except paxos_ray.PaxosError:
        is_running = False
    if is_running:
        shut_down = quoted_command("shutdown", name, address=address)
        return f"Some of its processes are still running: {shut_down} stops them."
    return "All its processes were stopped. Try again with a longer --timeout or fewer citizens."


def recovering(name: str, secret: bytes | None, address: str | None) -> str:
    """Return advice for a recovery that timed out."""
    try:
        island = paxos_ray.attach(name, secret=secret)
        citizens = island.status(timeout_s=_STATUS_TIMEOUT_S).population
    except paxos_ray.PaxosError:
        return "The recovery is not complete: run the same command again."
    return f"The island is running again. {scaling(island, citizens, address)}"
