"""An island of the newest release is upgraded while clients of both releases use its durable
actors."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.released.installed import NEWEST, Packages, Program, old_and_new
from tests.released.payments import ACCOUNTS
from tests.support.soon import until

pytestmark = [pytest.mark.slow, pytest.mark.ray]

PAYMENTS = Path(__file__).with_name("payments.py")
HOST_PIDS = "sorted({accounts[key].host_pid() for key in range(ACCOUNTS)})"
ROUNDS_PER_STAGE = 5


def test_each_call_message_and_timer_counts_once(tmp_path: Path) -> None:
    packages = Packages(tmp_path, NEWEST)
    with old_and_new(packages) as (old, new):
        clients = {"old": old, "new": new}
        for client in clients.values():
            client.ask(f"globals().update(runpy.run_path({str(PAYMENTS)!r}))")
        old.ask("str(island := paxos_ray.launch('shop', 3, progress=False))")
        old.ask("str(accounts := island.actors('accounts', Account, hosts=2))")
        new.ask("str(island := paxos_ray.attach('shop'))")
        new.ask("str(accounts := island.actors('accounts'))")
        for payer, client in clients.items():
            client.ask(f"str(paying := Paying(accounts, {payer!r}))")

        def run_stage() -> set[int]:
            """Let both clients use both hosts for some rounds. Returns the hosts' process ids."""
            pids = until(lambda: len(found := new.ask(HOST_PIDS)) == 2 and found)
            for client in clients.values():
                await_rounds(client)
            return set(pids)

        first_host, second_host = run_stage()
        citizens = new.ask("list(island.government().citizens)")

        packages.install_beside()
        new.ask(f"os.kill({first_host}, 9)")
        assert second_host in run_stage(), "an old and a new host beside old citizens"

        renewed = new.ask("list(island.renew(timeout_s=LIMIT_S, progress=False).citizens)")
        assert len(renewed) == 3 and not set(renewed) & set(citizens)
        assert not run_stage() & {first_host, second_host}, "only a client is old"

        results = {payer: client.ask("paying.stop()") for payer, client in clients.items()}
        until(lambda: new.ask("(status := accounts.status()).timers + status.waiting") == 0)
        assert new.ask("len(accounts.dead())") == 0
        for key in range(ACCOUNTS):
            check_history(key, old.ask(f"accounts[{key}].history()"), results)
        digests = new.ask("[citizen.digest for citizen in island.settled(LIMIT_S).citizens]")
        assert len(digests) == 3 and len(set(digests)) == 1


def await_rounds(client: Program) -> None:
    target = client.ask("paying.rounds()") + ROUNDS_PER_STAGE
    until(lambda: client.ask("paying.rounds()") >= target)


def check_history(
    key: int, history: dict[str, list[list[object]]], results: dict[str, list[list[int]]]
) -> None:
    """Check that an account has handled each payment once in each way, and in its payer's order."""
    for payer, rounds in results.items():
        numbers = {
            method: [number for name, number in payments if name == payer]
            for method, payments in history.items()
        }
        expected = list(range(len(rounds)))
        assert numbers["paid"] == numbers["received"] == numbers["announced"] == expected
        assert sorted(numbers["settled"]) == expected
        positions = [history["paid"].index([payer, number]) + 1 for number in expected]
        assert [each[key] for each in rounds] == positions, "each reply is that of its own call"
