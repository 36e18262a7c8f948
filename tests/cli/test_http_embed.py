"""`paxos-ray http --embed`, and other commands in other processes."""

import re
import signal
import subprocess
from contextlib import suppress

import httpx
import pytest

from paxos_ray.cli.exit_codes import Exit
from paxos_ray.embedding.ownership import Ownership
from paxos_ray.retry import Deadline
from tests.embedding.owners import Programs
from tests.support.soon import SOON_S, attempts, until

HTTP = "http", "shop", "carts", "carts:Cart", "--method", "add", "--port", "0"

CART = """
    class Cart:
        def __init__(self):
            self.count = 0

        def add(self) -> str:
            self.count += 1
            return f"EDIT {self.count}"
"""

WITHOUT_RAY = """
import sys
from paxos_ray.cli import main
try:
    main()
finally:
    assert "ray" not in sys.modules
"""


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ("--reload", "needs --embed"),
        ("--embed state --storage other", "leave out"),
        ("--embed state --address head:6379", "leave out"),
    ],
)
def test_invalid_options_are_rejected(program, tmp_path, monkeypatch, options, advice):
    monkeypatch.chdir(tmp_path)
    result = program(*HTTP, *options.split())
    assert (result.code, advice in result.err) == (Exit.USAGE, True)
    assert list(tmp_path.iterdir()) == []


def serve(programs, *options):
    """The process, and a function that calls a cart."""
    programs.write("carts.py", CART.replace("EDIT", "first"))
    server = programs.start("-c", WITHOUT_RAY, *HTTP, "--embed", "state", *options)
    url = until(lambda: re.search(r"http://\S+", programs.output), lambda: programs.output)[0]
    return server, lambda: httpx.post(f"{url}/ann/add", json={}, timeout=SOON_S, trust_env=False)


def probe(url):
    return httpx.get(url, timeout=SOON_S, trust_env=False).status_code


def command(programs, line):
    arguments = *line.split(), "--address", "state"
    process = programs.start("-c", WITHOUT_RAY, *arguments, stdout=subprocess.PIPE, text=True)
    output, _ = process.communicate(timeout=SOON_S)
    assert process.returncode == 0, programs.output
    return output


@pytest.mark.slow
def test_commands_reach_the_server_and_open_its_folder_after_a_kill(tmp_path):
    with Programs(tmp_path) as programs:
        server, add = serve(programs)
        added = add()
        assert added.json() == "first 1"
        for path in ("/livez", "/readyz"):
            until(lambda path=path: probe(added.url.join(path)) == 200)
        assert command(programs, "actors call shop carts ann add") == "first 2\n"
        server.kill()
        assert "carts" in command(programs, "status shop")


@pytest.mark.slow
def test_it_follows_edits_and_outlives_a_syntax_error(tmp_path):
    def edit(source, is_served):
        for attempt in attempts(lambda: programs.output):
            if attempt % 100 == 0:  # repeated, since the reloader may not be watching yet
                programs.write("carts.py", source)
            with suppress(httpx.TransportError):  # the old process has closed the connection
                if is_served(response := add()):
                    break
        return response

    with Programs(tmp_path) as programs:
        server, add = serve(programs, "--reload")
        assert add().json() == "first 1"
        edit("def broken(:", lambda response: response.status_code == 503)
        assert "SyntaxError" in programs.output
        response = edit(CART.replace("EDIT", "second"), lambda each: "second" in each.text)
        assert response.json() != "second 1"
        server.send_signal(signal.SIGINT)
        assert server.wait(SOON_S) == Exit.INTERRUPTED
        Ownership(tmp_path / "state" / "shop", Deadline(0)).release()
