"""An embedded island under gunicorn and gevent."""

import signal
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection

import pytest

from tests.embedding.owners import Programs
from tests.support.soon import SOON_S

pytestmark = pytest.mark.slow

SITE = """
    from paxos_ray.embedding.ownership import is_wanted

    island = paxos_ray.embed("shop", storage="state")

    def app(environ, start_response):
        if environ["PATH_INFO"] == "/slow":
            note("slow")
            while not is_wanted("state/shop"):
                time.sleep(0.01)
            time.sleep(8)  # longer than embed waits for an owner that is not stopping
        start_response("200 OK", [])
        return [b"%d" % island.counter("visits").increment()]
"""


def test_a_reload_during_a_slow_request_keeps_the_site_up(tmp_path, monkeypatch):
    pytest.importorskip("gunicorn")

    def get(path):
        with closing(HTTPConnection(*address, timeout=SOON_S)) as connection:
            connection.request("GET", path)
            return connection.getresponse().read()

    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))  # for gunicorn's control socket
    with ThreadPoolExecutor() as threads, Programs(tmp_path) as programs:
        programs.write("shop.py", SITE)
        with socket.create_server(("127.0.0.1", 0)) as listener:
            address, file = listener.getsockname(), listener.fileno()
            options = f"--bind=fd://{file}", "--timeout=0"
            server = programs.start("-m", "gunicorn", *options, "shop:app", pass_fds=[file])
        slow = threads.submit(get, "/slow")
        programs.await_note("slow")
        server.send_signal(signal.SIGHUP)
        assert (slow.result(), get("/")) == (b"1", b"2")


def test_the_error_under_gevent_says_what_to_do(tmp_path):
    pytest.importorskip("gevent")
    source = (
        "from gevent import monkey; monkey.patch_all()\n"
        "import paxos_ray; paxos_ray.embed('shop', storage='state')"
    )
    with Programs(tmp_path) as programs:
        assert programs.start("-c", source).wait(SOON_S) == 1
        assert "InvalidArgument: embed needs real threads, but gevent" in programs.output
    assert not (tmp_path / "state").exists()
