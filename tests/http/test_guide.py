"""The examples of the guide, with the command, curl and a browser."""

import os
import re
import shlex
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import httpx
import pytest
import ray

import paxos_ray
from paxos_ray import testing
from paxos_ray.cli import main
from paxos_ray.cli.exit_codes import Exit
from tests.cli.ui.conftest import chromium as chromium
from tests.shown import ROOT, programs
from tests.support.soon import SOON_S, until

MODULE, APPLICATION, _, _, WEBHOOK = programs("docs/http.md")

# Each word waits for the test, which can so kill in the middle of the answer.
ANSWER = """
    @paxos_ray.workflow
    async def answer(self, text: str, folder: str) -> str:
        await paxos_ray.step(speak, text, folder)
        return text


def speak(text, folder):
    import os, time

    for number, word in enumerate(text.splitlines(keepends=True)):
        while len(os.listdir(folder)) < number:
            time.sleep(0.02)
        paxos_ray.context().emit({"type": "text", "text": word} if number % 2 else word)
"""


def blocks(language: str) -> list[str]:
    return re.findall(
        rf"^```{language}\n(.*?)^```$", (ROOT / "docs/http.md").read_text(), re.M | re.S
    )


@contextmanager
def command(island: str, folder: Path, port: int, is_stored: bool = True) -> Iterator[int]:
    """Run the guide's command on Ray, yield its port, and kill it."""
    _, *words = shlex.split(blocks("sh")[0].replace("shop", island).replace("--embed state", ""))
    words += ["--method=answer", f"--port={port}", *["--storage=state"] * is_stored]
    words += [f"--address={ray.get_runtime_context().gcs_address}"]
    program = [sys.executable, "-m", "paxos_ray.cli", *words]
    with subprocess.Popen(program, cwd=folder, stdout=subprocess.PIPE, text=True) as server:
        try:
            url = server.stdout.readline()
            assert url
            yield urlsplit(url).port
        finally:
            server.kill()


@pytest.mark.slow
def test_curl_and_a_browser_through_kills(name: str, chromium: Any, tmp_path: Path) -> None:
    def await_text(text: str) -> None:
        until(lambda: chromium.execute_script("return shown.at(-1)") == text)

    (tmp_path / "orders.py").write_text(MODULE + ANSWER)
    permits = tmp_path / "permits"
    permits.mkdir()
    text = "one\ntwo\nthree\n船"
    script = """
        window.shown = [];
        start("/orders/a%2Fb/answer", arguments[0], "q/1")
          .then((url) => follow((window.url = url), (text) => shown.push(text)))
          .then((status) => (window.ended = status));
    """
    # Bound but not listening, it keeps other tests from getting the port between two servers.
    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        with command(name, tmp_path, reserved.getsockname()[1]) as port:
            for line in blocks("sh")[1].replace("localhost:8000", f"127.0.0.1:{port}").splitlines():
                curl, _, expected = line.partition("  # ")
                words = [*shlex.split(curl), "--fail", "--silent", "--noproxy", "*"]
                assert expected in subprocess.check_output(words, text=True, timeout=90)
            orders = paxos_ray.attach(name).actors("orders")
            assert orders.status().source and any((tmp_path / "state").iterdir())

            chromium.get(f"http://127.0.0.1:{port}/openapi.json")
            arguments = {"text": text, "folder": str(permits)}
            chromium.execute_script("".join(blocks("js")) + script, arguments)
            await_text("one\n")
            os.kill(orders.run("a/b", "q/1").steps()[0].attempts[0].pid, signal.SIGKILL)
            (permits / "two").touch()
            await_text("one\ntwo\n")
        (permits / "three").touch()
        with command(name, tmp_path, port):
            await_text("one\ntwo\nthree\n")
            (permits / "four").touch()
            assert until(lambda: chromium.execute_script("return window.ended"))["result"] == text
            shown = chromium.execute_script("return shown")
            assert shown == ["one\n", "", "one\n", "one\ntwo\n", "one\ntwo\nthree\n", text]

            # A page that does not close its stream is not sent the answer again and again.
            chromium.execute_script("window.source = new EventSource(`${url}/events`)")
            until(lambda: chromium.execute_script("return source.readyState === source.CLOSED"))


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")
def test_the_command_continues_after_a_restore(name: str, tmp_path: Path) -> None:
    def add(key: str) -> httpx.Response:
        url = f"http://127.0.0.1:{port}/orders/ann/add"
        headers = {"Idempotency-Key": key}
        return httpx.post(
            url, json={"article": "oar"}, headers=headers, timeout=90, trust_env=False
        )

    def probe(path: str) -> int:
        return httpx.get(f"http://127.0.0.1:{port}{path}", timeout=90, trust_env=False).status_code

    (tmp_path / "orders.py").write_text(MODULE + ANSWER)
    island = paxos_ray.launch(name, citizens=1)
    with command(name, tmp_path, 0, is_stored=False) as port:
        assert add("first").json() == 1
        backup = island.backup(tmp_path / "backup")
        island.shutdown()
        assert add("second").status_code == 503
        assert probe("/readyz") == 503
        until(lambda: probe("/livez") == 200)
        paxos_ray.restore(name, backup.url, citizens=1, hold=False)
        until(lambda: probe("/readyz") == 200)
        until(lambda: add("second").is_success)
        assert [add(key).json() for key in ("first", "second")] == [1, 2]


@pytest.mark.slow
def test_the_command_serves_no_empty_island_in_place_of_one_that_is_down(
    name: str, tmp_path: Path
) -> None:
    (tmp_path / "orders.py").write_text(MODULE)
    program = [sys.executable, "-m", "paxos_ray.cli", "http", name, "orders", "orders:Order"]
    program += ["--method=add", "--port=0", f"--address={ray.get_runtime_context().gcs_address}"]
    ended = subprocess.run(program, cwd=tmp_path, capture_output=True, text=True, timeout=SOON_S)
    assert ended.returncode == Exit.REFUSED
    assert "--storage" in ended.stderr
    assert name not in paxos_ray.islands()


def page(*examples: str) -> dict[str, Any]:
    names = {"__name__": "page"}
    exec(
        compile(MODULE + APPLICATION + "".join(examples), "page", "exec", dont_inherit=True), names
    )
    return names


@pytest.mark.slow
def test_the_application(listen: Any) -> None:
    names = page()
    web = listen(names["app"])
    with testing.island("shop") as island:
        orders = island.actors("orders", names["Order"])
        assert web.post("/17/add", json={"article": "rope"}).json() == 1
        assert orders["acme/17"].contents() == ["rope"]
        assert web.post("/17/runs/first/signals/approval", json=True).status_code == 403


@pytest.mark.slow
@pytest.mark.parametrize("id", ["1", 1])
def test_a_webhook_that_is_resent_behind_an_approval(
    id: str | int, paxos_island: Any, listen: Any
) -> None:
    names = page(WEBHOOK)
    orders = paxos_island.actors("orders", names["Order"])
    names["app"].dependency_overrides[names["find_orders"]] = lambda: orders
    web = listen(names["app"], prefix="")
    run = orders["1"].place.start("Oslo")
    for _ in range(2):
        paxos_island.advance(timedelta(days=3))
        assert web.post("/webhook", json={"id": id, "order": id, "article": "rope"}).is_success
    run.signal("approval", True)
    paxos_island.advance(0)
    assert orders["1"].contents() == ["rope"]
    orders.erase("1")
    assert web.post("/webhook", json={"id": id, "order": id, "article": "rope"}).is_success
    assert not list(orders)


@pytest.mark.parametrize(("listen", "token"), [("0.0.0.0", None), ("", None), ("127.0.0.1", "")])
def test_the_command_needs_a_token(
    listen: str, token: str | None, monkeypatch: pytest.MonkeyPatch, capsys: Any
) -> None:
    monkeypatch.setattr("paxos_ray.cli.commands.http.bind", None)
    monkeypatch.delenv("PAXOS_RAY_HTTP_TOKEN", raising=False)
    if token is not None:
        monkeypatch.setenv("PAXOS_RAY_HTTP_TOKEN", token)
    with pytest.raises(SystemExit) as exit:
        main(["http", "shop", "orders", "orders:Order", "--method=add", "--listen", listen])
    assert exit.value.code == 2
    assert "PAXOS_RAY_HTTP_TOKEN" in capsys.readouterr().err
