"""openapi-python-client makes a whole client of the router's description."""

import json
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from paxos_ray import testing
from tests.http.conftest import SERVED
from tests.http.shop import Order
from tests.support.soon import SOON_S

GENERATOR = shutil.which("openapi-python-client")

PROGRAM = """
import sys
from shop_client import Client
from shop_client.api.orders import orders_events, orders_get_count
from shop_client.api.orders import orders_start_place, orders_status
from shop_client.models import Line, PlaceArguments, Problem

client = Client(sys.argv[1], httpx_args={"trust_env": False})
missing = orders_get_count.sync("a", client=client)
assert isinstance(missing, Problem) and missing.code == "UnknownActor"
run = orders_start_place.sync("a", client=client, body=PlaceArguments(Line("rope")))
assert orders_status.sync("a", run.id, client=client, wait_s=60).result == "placed"
assert "event: end" in orders_events.sync("a", run.id, client=client)
"""


class Cart:
    def add(self, article: str) -> None:
        """The class `Order` has another method of this name."""


@pytest.mark.slow
@pytest.mark.skipif(not GENERATOR, reason="needs `pipx install openapi-python-client`")
def test_a_generated_client_has_all_operations_and_errors(listen: Any, tmp_path: Path) -> None:
    from fastapi import FastAPI

    from paxos_ray.http import router

    def run(*command: Any) -> None:
        subprocess.run(command, cwd=tmp_path, check=True, timeout=2 * SOON_S)

    app = FastAPI(generate_unique_id_function=lambda route: f"{route.tags[0]}-{route.name}")
    app.include_router(router("orders", Order, island="generated", **SERVED), prefix="/orders")
    app.include_router(router("carts", Cart, island="generated", methods=["add"]), prefix="/carts")
    (tmp_path / "openapi.json").write_text(json.dumps(app.openapi()))
    (tmp_path / "config.json").write_text('{"post_hooks": []}')
    options = "--path=openapi.json", "--config=config.json", "--output-path=shop_client"
    run(GENERATOR, "generate", *options, "--meta=none", "--fail-on-warning")
    with testing.island("generated") as island:
        island.actors("orders", Order, hosts=1)
        run(sys.executable, "-c", PROGRAM, str(listen(app, prefix="").base_url))
