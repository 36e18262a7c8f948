"""A bank whose tenants are spread over two islands.

Both islands lose their hosts, their leader and their coordinator, but every transfer arrives once.
"""

import os
import random
import signal
import time

import ray

import paxos_ray
from paxos_ray import DurableDict, context, step

ISLAND_OF = {"acme": "east", "bolt": "east", "core": "west"}  # add rows, but never change one
OPENING_BALANCE = 1_000
MAX_ID_LENGTH = 256  # the limit for an idempotency key
TRANSFERS = 200


def tenant_of(key: str) -> str:
    """Return the tenant of an account, whose key looks like `acme/ann`."""
    tenant = key.partition("/")[0]
    if tenant not in ISLAND_OF:
        raise ValueError(f"the account {key} has an unknown tenant")
    return tenant


def account(key: str) -> paxos_ray.ActorHandle[Account]:
    """Return a handle for an account on its tenant's island."""
    return paxos_ray.attach(ISLAND_OF[tenant_of(key)]).actors("accounts")[key]


class Account:
    """A balance and the transfers that changed it."""

    def __init__(self) -> None:
        self.key = str(context().key)
        # `context().actors[key]` is always local, so a mistake would open a second account here.
        if ISLAND_OF[tenant_of(self.key)] != context().island.name:
            raise ValueError(f"the account {self.key} belongs on another island")
        self.balance = OPENING_BALANCE
        self.sent = DurableDict[str, tuple[str, int]]()  # for reconciling after a restore
        self.received = DurableDict[str, tuple[str, int]]()

    def transfer(self, reference: str, to: str, amount: int) -> str:
        """Debit the account and return the transfer's ID. The money arrives later.

        The caller chooses the `reference`, so a repeat is recognized even after a restore.
        """
        id = f"{self.key}/{reference}"
        # Reject now what the receiver would ignore or reject, because the debit is final.
        if "/" in reference:  # another payer could have the same ID
            raise ValueError(f"the reference {reference} contains a slash")
        if max(len(id), len(to)) > MAX_ID_LENGTH:
            raise ValueError("the reference or an account's key is too long")
        if id in self.sent:
            if self.sent[id] != (to, amount):
                raise ValueError(f"the reference {reference} was used for another transfer")
            return id
        if not isinstance(amount, int) or not 0 < amount <= self.balance:
            raise ValueError(f"cannot transfer {amount} from a balance of {self.balance}")
        self.balance -= amount
        self.sent[id] = to, amount
        if tenant_of(to) == tenant_of(self.key):
            context().actors[to].receive.send(id, self.key, amount)
        else:  # the run has its own actor, so an outage over there does not block this account
            context().island.actors("transfers")[id].deliver.start(self.key, to, amount)
        return id

    def receive(self, id: str, payer: str, amount: int) -> None:
        """Credit the account, unless this transfer has already arrived."""
        if id not in self.received:
            self.received[id] = payer, amount
            self.balance += amount

    @paxos_ray.query
    def statement(self) -> tuple[int, list[str]]:
        """Return the balance and the IDs of the received transfers."""
        return self.balance, list(self.received)


def credit(id: str, payer: str, to: str, amount: int) -> None:
    """Call the receiving account. This is a step, so it may run more than once."""
    account(to).receive.options(idempotency_key=id)(id, payer, amount)


class Transfer:
    """A transfer to another tenant, which is treated like an external service."""

    @paxos_ray.workflow
    async def deliver(self, payer: str, to: str, amount: int) -> None:
        """Keep trying for about a week. After that, the run fails until an operator retries it."""
        await step.options(attempts=10_000)(credit, str(context().key), payer, to, amount)
        context().delete()


def deploy(island: paxos_ray.Island) -> None:
    """Deploy the bank. Every island needs its own deployment."""
    island.actors("transfers", Transfer, hosts=1)
    island.actors("accounts", Account, hosts=1)


def crash(island: paxos_ray.Island) -> None:
    """Kill each group's host, the leader and the coordinator."""
    status = island.status()
    hosts = [island.actors(group).status().hosts[0] for group in ("accounts", "transfers")]
    for process in (*hosts, status.citizens[0], status.coordinator):
        os.kill(process.pid, signal.SIGKILL)


def main() -> None:
    """Make random transfers, crash both islands halfway, and check the books."""
    ray.init(include_dashboard=False)
    islands = [paxos_ray.launch(name, citizens=3, progress=False) for name in ("east", "west")]
    for island in islands:
        deploy(island)

    keys = [f"{tenant}/{owner}" for tenant in ISLAND_OF for owner in ("ann", "bob")]
    accounts = [account(key) for key in keys]
    responses = []
    for number in range(TRANSFERS):
        payer, to = random.sample(range(len(keys)), 2)
        amount = random.randint(1, 5)
        responses.append(accounts[payer].transfer.remote(f"order {number}", keys[to], amount))
        if number == TRANSFERS // 2:
            responses[0].result()
            for island in islands:
                crash(island)
    made = [response.result() for response in responses]

    while sum(len(handle.statement()[1]) for handle in accounts) < TRANSFERS:
        time.sleep(0.1)
    statements = [handle.statement() for handle in accounts]
    received = [id for _, ids in statements for id in ids]
    print("total balance after the crashes:", sum(balance for balance, _ in statements))
    print(f"all {len(made)} transfers arrived exactly once:", sorted(received) == sorted(made))
    for island in islands:
        island.shutdown()


if __name__ == "__main__":
    main()
