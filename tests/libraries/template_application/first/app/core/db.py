from contextlib import contextmanager
from contextvars import ContextVar

from sqlmodel import Session, create_engine

from app.core.config import settings

engine = create_engine(settings.DATABASE_URL)
session: ContextVar[Session] = ContextVar("session")


@contextmanager
def transaction():
    with Session(engine, expire_on_commit=False) as opened, opened.begin():
        token = session.set(opened)
        try:
            yield
        finally:
            session.reset(token)
