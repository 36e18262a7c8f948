"""The guide's SQLAlchemy session per context keeps concurrent async steps apart."""

import re
import textwrap
from pathlib import Path

import pytest

from tests.support.soon import SOON_S

pytest.importorskip("sqlalchemy")
pytestmark = pytest.mark.slow

GUIDE = Path(__file__).parents[2] / "docs" / "workflows.md"

HEAD = """
import asyncio, paxos_ray
from sqlalchemy import NullPool, create_engine, orm

engine = create_engine(URL, poolclass=NullPool)

class Base(orm.DeclarativeBase): ...

class Payment(Base):
    __tablename__ = "payments"
    order: orm.Mapped[str] = orm.mapped_column(primary_key=True)

Base.metadata.create_all(engine)
added, rolled_back = asyncio.Event(), asyncio.Event()
"""
ORDERS = """
async def pay():
    Session.add(Payment(order="paid"))
    added.set()
    await rolled_back.wait()

async def decline():
    await added.wait()
    Session.add(Payment(order="declined"))
    rolled_back.set()  # the hook rolls back before the other step resumes
    raise ValueError("declined")

class Shop(Order):
    @paxos_ray.workflow
    async def place(self, pays):
        await paxos_ray.step.options(attempts=1)(pay if pays else decline)
"""


@pytest.mark.parametrize(("scope", "rows"), [("context", ["paid"]), ("thread", [])])
def test_a_rollback_spares_another_orders_row_only_with_a_session_per_context(
    embed, application, tmp_path, scope, rows
):
    section = GUIDE.read_text().partition("### Database sessions")[2]
    recipe = textwrap.dedent(re.search(r"\n\n((?:    .*\n|\n)+)", section)[1])
    if scope == "thread":
        recipe = recipe.replace(", scopefunc=current_call.get", "")
    shop = application(HEAD.replace("URL", repr(f"sqlite:///{tmp_path}/shop.db")) + recipe + ORDERS)
    orders = embed().actors("orders", shop.Shop, source=True)
    paid, declined = orders[1].place.start(True), orders[2].place.start(False)
    paid.result(SOON_S)
    with pytest.raises(ValueError, match="declined"):
        declined.result(SOON_S)
    with shop.orm.Session(shop.engine) as session:
        assert [payment.order for payment in session.query(shop.Payment)] == rows
