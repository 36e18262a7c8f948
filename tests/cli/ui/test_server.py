"""The server of the pages: who gets a response, and which files it serves."""

import json
import urllib.error
import urllib.request
from collections.abc import Iterator

import pytest

from paxos_ray.cli.ui.server import PageServer, Post
from tests.cli.ui.browsing import LIMIT_S, ask


@pytest.fixture(scope="module")
def server() -> Iterator[PageServer]:
    with PageServer("index.html", {"double": lambda n: 2 * int(n)}).in_background() as server:
        yield server


def refusal(url: str, code: int, **headers: str) -> str:
    with pytest.raises(urllib.error.HTTPError, match=str(code)) as refused:
        urllib.request.urlopen(urllib.request.Request(url, headers=headers), timeout=LIMIT_S)
    with refused.value:
        return str(json.load(refused.value)["error"])


def test_the_page_and_its_endpoints_need_the_token(server: PageServer) -> None:
    assert ask(server, "double", n=21) == 42
    assert "with its token" in refusal(server.url[:-1], 403)
    assert "with its token" in refusal(server.url.replace("?token", "double?n"), 403)


def test_the_page_is_served_through_a_tunnel_but_under_no_other_name(server: PageServer) -> None:
    for host in ("localhost:9", "127.0.0.1:8080", "[::1]:8080", "localhost"):
        request = urllib.request.Request(server.url, headers={"Host": host})
        with urllib.request.urlopen(request, timeout=LIMIT_S) as response:
            assert "unsafe" not in response.headers["Content-Security-Policy"]
    for host in ("example.org", "localhost.example.org:80", "127.0.0.1.example.org", "a.localhost"):
        assert "use a tunnel" in refusal(server.url, 403, Host=host)


def test_only_static_files_are_served(server: PageServer) -> None:
    root = server.url.partition("?")[0]
    with urllib.request.urlopen(f"{root}static/dom.js", timeout=LIMIT_S) as response:
        assert response.headers.get_content_type() == "text/javascript"
    refusal(f"{root}static/dom.js", 403, Host="example.org")
    for path in ("static/../server.py", "static/", "server.py"):
        refusal(f"{root}{path}?token={server.token}", 404)


def test_a_post_needs_the_token_in_a_header_and_the_same_origin() -> None:
    def status(headers: dict[str, str], body: bytes = b'{"n": "1"}', path: str = "act") -> int:
        request = urllib.request.Request(f"{origin}/{path}", body, headers)
        try:
            response = urllib.request.urlopen(request, timeout=LIMIT_S)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return int(response.status)

    calls: list[dict[str, str]] = []
    endpoints = {"act": Post(lambda **parameters: calls.append(parameters)), "read": dict}
    with PageServer("index.html", endpoints).in_background() as server:
        origin = server.url.partition("/?")[0]
        valid = {"Authorization": f"Bearer {server.token}", "Origin": origin}
        for header, value in [
            ("Authorization", "Bearer wrong"),
            ("Origin", "http://127.0.0.1:1"),
            ("Origin", "null"),
            ("Sec-Fetch-Site", "same-site"),
        ]:
            assert status({**valid, header: value}) == 403
        assert status({**valid, "Host": "example.org", "Origin": "http://example.org"}) == 403
        assert status({}, path=f"act?token={server.token}") == 403
        refusal(f"{origin}/act?token={server.token}", 405)
        assert status(valid, path="read") == 404
        assert {status(valid, body) for body in (b"{", b"[]", b'{"n": 1}')} == {400}
        assert status({**valid, "Content-Length": "9999999"}) == 400
        assert calls == []
        assert status(valid) == 200
        assert calls == [{"n": "1"}]


def test_invalid_parameters_are_rejected(server: PageServer) -> None:
    for query in ("", "n=x&", "n=1&m=2&"):
        refusal(server.url.replace("?", f"double?{query}"), 400)
