"""The durable actors of the shop."""

import logging

import httpx
from sqlalchemy.exc import OperationalError

import paxos_ray
from shop import catalogue, database, payments

logging.basicConfig(level=logging.INFO, format="%(levelname)s %(name)s: %(message)s")
log = logging.getLogger(__name__)

retried_step = paxos_ray.step.options(
    attempts=10, retry_on=(httpx.TransportError, OperationalError)
)


def bill(customer: str, article: str, count: int) -> database.Invoice:
    """A step. If it runs again, it has the same `call_id`, so the customer pays only once."""
    cents = catalogue.price_of(article, count)
    payment = payments.charge(customer, cents, paxos_ray.context().call_id)
    log.info("%s has paid %d cents", customer, cents)
    return database.save(database.Invoice(payment=payment, customer=customer, cents=cents))


class Order:
    """The orders of one customer, whose name is the actor's key."""

    def __init__(self) -> None:
        self.paid_cents = 0

    @paxos_ray.workflow(pinned=True)
    async def place(self, article: str, count: int) -> int:
        """Quote a price, wait for the customer's approval, and return the cents that were billed.

        The run is pinned, so it bills the quoted price, whatever is released meanwhile."""
        context = paxos_ray.context()
        context.emit(f"quote: {catalogue.price_of(article, count)} cents")
        if not await context.receive("approval"):
            return 0
        invoice = await retried_step(bill, context.key, article, count)
        self.paid_cents += invoice.cents
        return invoice.cents

    @paxos_ray.query
    def total(self) -> int:
        """The cents that the customer has paid for all orders."""
        return self.paid_cents
