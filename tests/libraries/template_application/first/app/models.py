from sqlmodel import Field, SQLModel

from app.states import State


class Purchase(SQLModel, table=True):
    id: str = Field(primary_key=True)
    cents: int
    state: State = State.OPEN
