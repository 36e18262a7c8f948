"""Stored errors of httpx and requests have neither credentials nor cookies."""

import asyncio
import io
from base64 import b64encode
from dataclasses import dataclass

import httpx
import pytest
import ray
import requests
from urllib3.exceptions import MaxRetryError

import paxos_ray
from paxos_ray import step, workflow
from paxos_ray.machines.classes.results import raised, value_of
from paxos_ray.machines.user_code.by_value import pack
from paxos_ray.machines.user_code.exceptions import reduction
from paxos_ray.machines.user_code.reductions.http_credentials import Redactor
from tests.support.soon import SOON_S


def token(purpose=""):
    """It is computed, because deployed code is stored, too."""
    return "opensesame".upper() + purpose


def url():
    return f"http://ann:{token('url')}@127.0.0.1/old?page=2&api_key={token('query')}"


def headers():
    names = "Authorization", "Proxy-Authorization", "X-Api-Key", "api-key", "X-Auth-Token"
    return {name: f"Bearer {token(name)}" for name in names} | {"Idempotency-Key": "order-1234"}


def answer(request):
    """A redirect, and then a rejection that quotes a key."""
    fields = {"Set-Cookie": f"id={token('set')}; Path=/", "Retry-After": "7"}
    if "/old" in str(request.url):
        return 302, {**fields, "Location": url().replace("old", "new")}, b""
    return 401, fields, b'{"wrong": "%s"}' % token("api-key").encode()


class Adapter(requests.adapters.BaseAdapter):
    def send(self, request, **_):
        response = requests.Response()
        response.status_code, fields, content = answer(request)
        response.headers.update(fields)
        response.cookies["id"] = token("set")
        response.raw = io.BytesIO(content)
        response.request = request
        response.url = request.url
        return response


def by_httpx():
    def respond(request):
        status, fields, content = answer(request)
        return httpx.Response(status, headers=fields, content=content)

    client = httpx.Client(transport=httpx.MockTransport(respond), cookies={"a": token("jar")})
    response = client.get(url(), headers=headers(), follow_redirects=True)
    assert response.cookies and response.text
    response.raise_for_status()


def by_requests(auth=None):
    session = requests.Session()
    session.trust_env = False
    session.mount("http://", Adapter())
    session.get(url(), headers=headers(), cookies={"a": token("jar")}, auth=auth).raise_for_status()


def by_hook():
    by_requests(requests.auth.HTTPDigestAuth("ann", token("digest")))


def timed_out():
    form = {"client_secret": token("form")}
    request = httpx.Request("POST", url(), headers=headers(), data=form)
    raise httpx.ReadTimeout("slow", request=request)


def unreachable():
    request = requests.Request("GET", url(), headers()).prepare()
    raise requests.ConnectionError(MaxRetryError(None, request.path_url), request=request)


def with_line_break():
    requests.Request("GET", url(), {"Authorization": token("\nx")}).prepare()


def caught(function):
    try:
        function()
    except Exception as error:  # noqa: BLE001
        return error
    raise AssertionError("it has not raised")


@dataclass(frozen=True, slots=True)
class Details:
    response: object


class ApiError(Exception):
    def __init__(self, *, response):
        super().__init__(response.text)
        self.details = Details(response)
        self.headers = dict(response.headers)


def wrapped():
    raise ApiError(response=caught(by_httpx).response)


def quoted():
    try:
        by_requests()
    except requests.HTTPError as error:
        raise RuntimeError(f"failed: {error}") from None


def chained():
    raise RuntimeError("failed") from caught(by_httpx)


def grouped():
    raise ExceptionGroup("both", [caught(timed_out), caught(by_requests)])


FAILURES = [by_httpx, by_requests, by_hook, timed_out, unreachable, with_line_break]
FAILURES += [wrapped, quoted, chained, grouped]


def assert_clean(stored):
    assert token().encode() not in stored
    assert b64encode(f"ann:{token('url')}".encode()) not in stored


@pytest.mark.parametrize("fail", FAILURES)
def test_neither_a_raised_nor_a_returned_error_has_credentials(fail):
    error = caught(fail)
    assert_clean(pack(raised(error)))
    assert_clean(pack([error], reduce=reduction))
    with pytest.raises(type(error)):
        value_of(raised(error))


@pytest.mark.parametrize("fail", [by_httpx, by_requests])
def test_the_rest_of_an_error_stays_and_the_original_is_unchanged(fail):
    error = caught(fail)

    def content():
        messages = error.request, error.response, *error.response.history
        parts = [(str(each.url), dict(each.headers)) for each in messages]
        return str(error), parts, dict(error.response.cookies), error.response.text

    before = content()
    stored = caught(lambda: value_of(raised(error)))
    assert content() == before
    assert str(stored.request.url) == "http://127.0.0.1/new?page=2&api_key=***"
    assert "Authorization" not in stored.request.headers
    assert stored.request.headers["idempotency-key"] == "order-1234"
    response = stored.response
    assert [each.status_code for each in (*response.history, response)] == [302, 401]
    assert (response.headers["retry-after"], response.json()) == ("7", {"wrong": "***"})


def test_other_errors_are_left_alone():
    assert str(caught(lambda: value_of(raised(ValueError(url()))))) == url()


class Caller:
    def fetch(self):
        by_httpx()

    def remember(self):
        self.error = caught(by_requests)

    @workflow
    async def work(self):
        self.errors = await asyncio.gather(
            *map(step.options(attempts=2, pause_s=0), FAILURES),
            step.options(detached=True)(by_httpx),
            step(ray.remote(by_httpx).remote),
            step(ray.remote(by_requests).remote),
            return_exceptions=True,
        )
        timed_out()


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens", "ignore::paxos_ray.SharedDisk")
def test_no_file_of_an_island_has_credentials(name, cluster, tmp_path):
    island = paxos_ray.launch(name, citizens=1, storage=tmp_path)
    caller = island.actors("callers", Caller, hosts=1, attempts=1)["a"]
    caller.fetch.send()
    caller.remember()
    with pytest.raises(httpx.HTTPStatusError):
        caller.fetch.options(idempotency_key="once")()
    with pytest.raises(httpx.ReadTimeout):
        caller.work.start().result(SOON_S)
    island.shutdown()
    stored = b"".join(path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())
    assert b"http://127.0.0.1/new?page=2" in stored
    assert_clean(stored)


def test_only_the_token_of_a_page_is_kept() -> None:
    headers = {"X-PagerDuty-Token": "a-long-secret", "X-Page-Token": "the-second-page"}
    request = httpx.Request("GET", "http://127.0.0.1/", headers=headers)
    error = httpx.ConnectError("a-long-secret, the-second-page", request=request)
    assert Redactor(error).text(str(error)) == "***, the-second-page"
