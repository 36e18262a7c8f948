"""Open runs continue through an edit under uvicorn's reloader."""

import pytest

from tests.embedding.owners import Programs
from tests.embedding.reloading import CART, check_edit

APP = """
import contextlib, fastapi

island = paxos_ray.embed("shop", storage="state", timeout_s=120)
carts = island.actors("carts", Cart)

@contextlib.asynccontextmanager
async def lifespan(_):
    serve(carts)
    yield

app = fastapi.FastAPI(lifespan=lifespan)

if __name__ == "__main__":
    import uvicorn
    uvicorn.run("app:app", reload=True, host="127.0.0.1", port=0)
"""


@pytest.mark.slow
def test_a_script_that_serves_itself_is_edited(tmp_path):
    """Its class is passed as a member of `__main__`, `__mp_main__` and `app`."""
    pytest.importorskip("fastapi")
    pytest.importorskip("uvicorn")
    with Programs(tmp_path) as programs:
        programs.write("app.py", CART + APP)
        programs.start("app.py")
        check_edit(programs, "app.py")
