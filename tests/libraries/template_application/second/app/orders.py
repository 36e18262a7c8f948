from app import mail
from app.core.db import session, transaction
from app.models import Purchase
from app.states import State
from sqlalchemy.exc import OperationalError

from paxos_ray import context, hosted, step, workflow

PRICE = 250

database_step = step.options(attempts=100, retry_on=OperationalError)


def create(cents: int) -> str:
    return session.get().merge(Purchase(id=context().key, cents=cents)).id


def book(purchase_id: str) -> None:
    session.get().get_one(Purchase, purchase_id).carrier = "courier"


def decide(purchase_id: str, state: State) -> None:
    session.get().get_one(Purchase, purchase_id).state = state


def notify(purchase_id: str) -> None:
    mail.send(session.get().get_one(Purchase, purchase_id))


@hosted(around=transaction)
class Order:
    @workflow(pinned=True)
    async def place(self, count: int) -> State:
        purchase_id = await database_step(create, count * PRICE)
        state = State.APPROVED if await context().receive("approval") else State.DECLINED
        await database_step(book, purchase_id)
        await database_step(decide, purchase_id, state)
        await database_step(notify, purchase_id)
        return state
