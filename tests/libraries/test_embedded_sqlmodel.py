"""An application in one file, with a table of SQLModel, on an embedded island."""

import pytest

from tests.embedding.owners import Programs

pytest.importorskip("sqlmodel")

MAIN = """
    import paxos_ray
    from sqlmodel import Field, SQLModel

    class Payment(SQLModel, table=True):
        id: int | None = Field(default=None, primary_key=True)

    def charge():
        return Payment(id=1).id

    class Order:
        @paxos_ray.workflow(pinned=PINNED)
        async def place(self):
            await paxos_ray.context().receive("go")
            return await paxos_ray.step(charge)

    orders = paxos_ray.embed("shop", storage="state", timeout_s=120).actors("orders", Order)
    """

pytestmark = pytest.mark.slow


def test_a_script_and_a_module_start_quietly(tmp_path):
    with Programs(tmp_path) as programs:
        programs.write("main.py", MAIN.replace("PINNED", "False"))
        assert programs.start("main.py").wait() == 0
        assert programs.start("-c", "import main").wait() == 0
        assert not programs.output


def test_a_script_with_pinned_runs_gets_advice_for_its_models(tmp_path):
    with Programs(tmp_path) as programs:
        programs.write("main.py", MAIN.replace("PINNED", "True"))
        assert programs.start("main.py").wait() == 0
        (warning,) = programs.output.splitlines()
        assert "Order uses database models" in warning
