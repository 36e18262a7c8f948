from app.states import State
from sqlmodel import Field, SQLModel


class Purchase(SQLModel, table=True):
    id: str = Field(primary_key=True)
    cents: int
    state: State = State.OPEN
    carrier: str = "post"
