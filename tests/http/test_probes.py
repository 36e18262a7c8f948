"""Liveness and readiness of `paxos-ray http`."""

import threading
from pathlib import Path
from typing import Any

import pytest

import paxos_ray
from paxos_ray.cli.commands.http import _Api
from tests.http.answers import ROPE, problem
from tests.support.soon import SOON_S, until

SECRET = b"a secret of enough bytes"


def test_probes_need_no_token_and_follow_the_island(
    listen: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def probe() -> list[int]:
        answers = [web.get(path, headers={"Host": "10.0.0.7"}) for path in ("/livez", "/readyz")]
        assert [each.content for each in answers] == [b"", b""]
        return [each.status_code for each in answers]

    monkeypatch.setattr("paxos_ray.cli.http_middleware.TIMEOUT_S", SOON_S)
    api = _Api("readyz", "tests.http.shop:Order", ["add"])
    api.token = b"token"
    served, make_app = api.load(is_embedded=True)
    island = paxos_ray.embed("probed", storage=tmp_path / "first", secret=SECRET)
    try:
        island.actors("readyz", served, hosts=1)
        web = listen(make_app(island, SECRET), prefix="")
        assert probe() == [200, 200]
        for path in ("/readyz/a/add", "/readyz", "/livez/"):
            problem(web.post(path, json=ROPE), 401)
        web.headers["Authorization"] = "Bearer token"
        assert web.post("/readyz/livez/add", json=ROPE).is_success
        backup = island.backup(tmp_path / "backup")
        island.shutdown()
        assert probe() == [503, 503]
        island = paxos_ray.embed(
            "probed", storage=tmp_path / "second", secret=SECRET, from_backup=backup.url
        )
        assert probe() == [200, 503]
        island.release()
        island.actors("readyz", served, hosts=1)
        until(lambda: probe() == [200, 200])
        assert web.post("/readyz/livez/add", json=ROPE).is_success
    finally:
        island.shutdown()


def test_probes_share_a_check_that_hangs(listen: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    from paxos_ray.cli.http_middleware import Probes

    def attach(*_: Any, **__: Any) -> None:
        calls.append(None)
        may_end.wait(SOON_S)
        raise paxos_ray.TimedOut("no answer")

    async def app(*_: Any) -> None:
        pass

    calls: list[None] = []
    may_end = threading.Event()
    monkeypatch.setattr(paxos_ray, "attach", attach)
    monkeypatch.setattr("paxos_ray.cli.http_middleware.TIMEOUT_S", 0.01)
    web = listen(Probes(app, "shop", "orders", None, is_embedded=False), prefix="")
    assert [web.get("/readyz").status_code for _ in range(3)] == [503] * 3
    assert len(until(lambda: calls)) == 1
    until(lambda: web.get("/livez").is_success)
    may_end.set()
