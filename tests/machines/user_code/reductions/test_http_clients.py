"""A stored error of any supported HTTP client has neither credentials nor the request's body."""

import asyncio
import json
import threading
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx
import pytest
import requests
import urllib3

import paxos_ray
from paxos_ray import step, workflow
from paxos_ray.machines.classes.results import raised, value_of
from paxos_ray.machines.user_code.by_value import pack
from paxos_ray.machines.user_code.exceptions import reduction
from tests.support.extras import require
from tests.support.soon import SOON_S

pytestmark = pytest.mark.slow


def token(purpose=""):
    """It is computed, because deployed code is stored, too."""
    return "opensesame".upper() + purpose


def headers():
    return {"Authorization": f"Bearer {token('header')}", "Cookie": f"id={token('cookie')}"}


def body():
    return {"client": {"client_secret": token("json")}, "card": token("card")}


class Handler(BaseHTTPRequestHandler):
    """Redirects, hangs up, or rejects a request and quotes its secret."""

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        if self.path.startswith("/drop"):
            return
        content = json.dumps({"wrong": token("json") if "quote" in self.path else 1}).encode()
        self.send_response(307 if self.path.startswith(("/old", "/loop")) else 401)
        self.send_header("Location", self.path.replace("old", "new"))
        self.send_header("Set-Cookie", f"id={token('set')}")
        self.send_header("Retry-After", "7")
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def server():
    require("aiohttp", "botocore")
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as running:
        threading.Thread(target=running.serve_forever, daemon=True).start()
        yield f"127.0.0.1:{running.server_port}"
        running.shutdown()


def url(server, path, scheme="http"):
    return f"{scheme}://{server}/{path}?api_key={token('query')}"


def by_aiohttp(server, path="old", scheme="http", **options):
    import aiohttp

    options.setdefault("headers", headers())

    async def post():
        async with aiohttp.ClientSession(raise_for_status=True) as session:
            await session.post(url(server, path, scheme), json=body(), **options)

    asyncio.run(post())


def redirected_forever(server):
    by_aiohttp(server, "loop")


def with_password(server):
    by_aiohttp(f"ann:{token('url')}@{server}", headers={})


def through_proxy(server):
    """As a proxy, the server rejects `CONNECT`."""
    by_aiohttp(server, scheme="https", proxy=f"http://ann:{token('proxy')}@{server}")


def described(server):
    raise RuntimeError(repr(caught(by_aiohttp, server))) from caught(by_aiohttp, server)


def by_httpx(server, path="quote", **content):
    with httpx.Client(trust_env=False) as client:
        client.post(url(server, path), **content or {"json": body()}).raise_for_status()


def by_requests(server, path="quote", **content):
    with requests.Session() as session:
        session.trust_env = False
        session.post(url(server, path), **content or {"json": body()}).raise_for_status()


def uploaded(server):
    by_requests(server, "old", files={"file": token("file")})


def dropped(server):
    by_httpx(server, "drop", content=token("raw"))


def unprepared(server):
    given = {"params": {"api_key": token()}, "cookies": {"id": token()}, "json": body()}
    raise requests.Timeout(request=requests.Request("POST", server, headers(), **given))


def by_urllib(server):
    request = urllib.request.Request(url(server, "new"), b"{}", headers())
    try:
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request)
    except urllib.error.HTTPError as error:
        error.close()
        raise


def by_urllib3(server):
    with urllib3.PoolManager() as pool:
        pool.request("POST", url(server, "drop"), json=body(), headers=headers(), retries=0)


def by_botocore(server):
    from botocore.awsrequest import AWSRequest
    from botocore.httpsession import URLLib3Session

    request = AWSRequest("POST", url(server, "drop"), headers(), json.dumps(body()))
    URLLib3Session().send(request.prepare())


def caught(function, *args):
    try:
        function(*args)
    except Exception as error:  # noqa: BLE001
        return error
    raise AssertionError("it has not raised")


FAILURES = [by_aiohttp, redirected_forever, with_password, through_proxy, described]
FAILURES += [by_httpx, by_requests, uploaded, dropped, unprepared]
FAILURES += [by_urllib, by_urllib3, by_botocore]


@pytest.mark.parametrize("fail", FAILURES)
def test_neither_a_raised_nor_a_returned_error_has_secrets(server, fail):
    error = caught(fail, server)
    for stored in (pack(raised(error)), pack([error], reduce=reduction)):
        assert token().encode() not in stored
        assert b"Basic " not in stored
    assert isinstance(caught(value_of, raised(error)), type(error))


def test_the_rest_of_an_aiohttp_error_stays(server):
    error = caught(by_aiohttp, server)
    stored = caught(value_of, raised(error))
    assert (stored.status, stored.headers["retry-after"]) == (401, "7")
    assert str(stored.request_info.url) == f"http://{server}/new?api_key=***"
    assert stored.request_info.headers["content-type"] == "application/json"
    assert str(stored).startswith("401, message='Unauthorized'")
    assert error.request_info.headers["Authorization"] == headers()["Authorization"]


@pytest.mark.parametrize(("fail", "name"), [(by_httpx, "content"), (by_requests, "body")])
def test_the_response_stays_and_the_original_keeps_its_body(server, fail, name):
    error = caught(fail, server)
    stored = caught(value_of, raised(error))
    assert stored.response.json() == {"wrong": "***"}
    assert not getattr(stored.request, name)
    assert json.loads(getattr(error.request, name)) == body()


class Caller:
    @workflow
    async def work(self, server):
        calls = (step.options(attempts=1)(fail, server) for fail in FAILURES)
        self.errors = await asyncio.gather(*calls, return_exceptions=True)
        await step.options(attempts=1)(by_aiohttp, server)


def test_no_file_or_backup_has_secrets(server, tmp_path):
    import aiohttp

    island = paxos_ray.embed("callers", storage=tmp_path / "state")
    try:
        with pytest.raises(aiohttp.ClientResponseError):
            island.actors("callers", Caller)["a"].work.start(server).result(SOON_S)
        island.backup(tmp_path / "backup")
    finally:
        island.shutdown()
    stored = b"".join(path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())
    assert f"{server}/new".encode() in stored
    assert token().encode() not in stored
