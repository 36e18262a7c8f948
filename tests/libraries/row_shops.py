"""An application whose runs hold the rows of a database, with the models of three libraries."""

import sqlite3
from contextlib import closing
from pathlib import Path
from textwrap import dedent, indent

from tests.durable.runs import reaches
from tests.durable.source.projects import Project
from tests.support.soon import SOON_S

# Each import has its own registry, as if it were in a new process.
_SQLMODEL = """
    from uuid import uuid4
    from sqlalchemy import MetaData
    from sqlalchemy.orm import registry
    from sqlmodel import Field, Relationship, SQLModel

    class Base(SQLModel, registry=registry()):
        metadata = MetaData()

    class Line(Base, table=True):
        id: int = Field(primary_key=True)
        invoice_id: int = Field(foreign_key="invoice.id")

    class Invoice(Base, table=True):
        id: int = Field(primary_key=True)
        cents: int
        lines: list[Line] = Relationship(sa_relationship_kwargs={"lazy": "selectin"})
"""

_SQLALCHEMY = """
    from uuid import uuid4
    from sqlalchemy import ForeignKey, orm
    from sqlalchemy.orm import Mapped, mapped_column, relationship

    class Base(BASES):
        pass

    class Line(Base):
        __tablename__ = "line"
        id: Mapped[int] = mapped_column(primary_key=True)
        invoice_id: Mapped[int] = mapped_column(ForeignKey("invoice.id"))

    class Invoice(Base):
        __tablename__ = "invoice"
        id: Mapped[int] = mapped_column(primary_key=True)
        cents: Mapped[int]
        lines: Mapped[list[Line]] = relationship(lazy="selectin")
"""

_SESSIONS = """
    from sqlalchemy import NullPool, create_engine
    from sqlalchemy.orm import Session
    from shop.models import Invoice

    engine = create_engine("sqlite:///DATABASE_FILE", poolclass=NullPool)

    def load():
        with Session(engine) as session:
            return session.get(Invoice, 1)

    def pay(invoice, column):
        assert len(invoice.lines) == 1
        with Session(engine) as session:
            session.add(invoice)
            value = getattr(invoice, column)
            invoice.cents += 1
            session.commit()
        return value
"""

_DJANGO = """
    import django
    from django.apps import apps
    from django.conf import settings
    from django.db import models

    if not settings.configured:
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "DATABASE_FILE"}
        settings.configure(DATABASES={"default": database}, INSTALLED_APPS=["shop"])
        django.setup()
    apps.all_models["shop"].clear()

    class Invoice(models.Model):
        class Meta:
            db_table = "invoice"
            app_label = "shop"

        id = models.IntegerField(primary_key=True)
        cents = models.IntegerField()
"""

_DJANGO_QUERIES = """
    from shop.tables import Invoice

    def load():
        return Invoice.objects.get(id=1)

    def pay(invoice, column):
        value = getattr(invoice, column)
        invoice.cents += 1
        invoice.save()
        return value
"""

_ORDERS = """
    from paxos_ray import context, step, workflow
    from shop.queries import Invoice, load, pay

    def load_nested():
        return {"invoices": [load()]}

    def make():
        return Invoice(id=2, cents=5)

    def cents_of(invoice):
        return invoice.cents

    class Order:
        def keep(self):
            self.invoice = load()

        def lose_record(self):
            del vars(self.invoice)["_sa_instance_state"]

        def set_cents(self, cents):
            self.invoice.cents = cents
            return self.invoice

        @workflow(pinned=PINNED)
        async def place(self, place, invoice=None):
            match place:
                case "result":
                    invoice = await step(load)
                case "nested":
                    invoice = (await step(load_nested))["invoices"][0]
                case "by reference":
                    invoice = await step.options(by_reference=True)(load)
                case "detached":
                    invoice = await step.options(detached=True)(load)
                case "unsaved":
                    invoice = await step(make)
                case "signal":
                    invoice = await context().receive("invoice")
                case "attribute":
                    invoice = vars(self).pop("invoice")  # a step must not change the actor
            await step(cents_of, invoice)
            reader, column = await context().receive("read")
            if reader == "caller":
                return invoice
            if reader == "method":
                return getattr(invoice, column)
            return await step(pay, invoice, column)
"""

PLACES = "result", "nested", "argument", "signal", "attribute"


class Shop:
    """The application with this `library`, and its database, in the folder of a `project`."""

    def __init__(self, island, project: Project, library: str, is_pinned: bool = False) -> None:
        self._island = island
        self._project = project
        self._library = library
        self._is_pinned = is_pinned
        self._database = Path(project.folder).with_name("shop.db")
        self.sql("create table invoice (id primary key, cents, old default 'old')")
        self.sql("create table line (id primary key, invoice_id)")
        self.sql("insert into invoice (id, cents) values (1, 100)")
        self.sql("insert into line values (1, 1)")

    def sql(self, statement: str) -> list[tuple]:
        with closing(sqlite3.connect(self._database)) as connection, connection:
            return connection.execute(statement).fetchall()

    def write(self, column: str = "") -> type:
        """Give the invoices this further column. Returns the class of the actors."""
        files = {"shop/orders.py": _ORDERS.replace("PINNED", str(self._is_pinned))}
        if self._library == "django":
            path, models, queries = "shop/tables.py", _DJANGO, _DJANGO_QUERIES
        else:
            bases = "orm.DeclarativeBase"
            if self._library == "dataclass":
                bases = f"orm.MappedAsDataclass, {bases}, kw_only=True"
            models = _SQLMODEL if self._library == "sqlmodel" else _SQLALCHEMY
            path, models, queries = "shop/models.py", models.replace("BASES", bases), _SESSIONS
        files[path] = dedent(models) + indent(column, "    ")
        files["shop/queries.py"] = queries
        database = str(self._database)
        self._module = self._project.release(
            {name: text.replace("DATABASE_FILE", database) for name, text in files.items()}
        )
        return self._module.Order

    def deploy(self, cls: type, source: object = True) -> None:
        self.orders = self._island.actors("orders", cls, source=source, hosts=1, timeout_s=120)

    def hold(self, place: str, key: str = ""):
        """A run that waits, and has got an invoice in this way."""
        order = self.orders[key or place]
        if place == "attribute":
            order.keep()
        run = order.place.start(place, self._module.load() if place == "argument" else None)
        if place == "signal":
            run.signal("invoice", self._module.load())
        while "'read'" not in (run.status().waits_for or ""):
            reaches(run, "waiting")
        return run


def read(run, reader: str, column: str = "new"):
    """The value of a column for the run's "method", or for a "step" that also changes the row."""
    run.signal("read", (reader, column))
    return run.result(SOON_S)
