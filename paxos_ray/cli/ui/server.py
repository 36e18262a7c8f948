"""Serves a page and its JSON endpoints to local browsers that have the token.

Files under `static/` do not require the token: they are the same in every copy of the package, and
a browser cannot add a token to a script's imports.
"""

import hmac
import json
import re
import secrets
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib.resources import files
from importlib.resources.abc import Traversable
from typing import Any, Self
from urllib.parse import parse_qsl, urlsplit

LOOPBACK_IP = "127.0.0.1"

type Endpoints = Mapping[str, Callable[..., Any]]
"""The JSON endpoints, by path.

Each function receives the query parameters as strings and returns a JSON-serializable value. It
raises `LookupError` or `ValueError` for invalid parameters.
"""

_LOOPBACK = re.compile(r"(127\.0\.0\.1|localhost|\[::1\])(:\d+)?", re.IGNORECASE)
"""The accepted `Host` headers.

Any port is allowed, because a tunnel uses its own. Other hostnames are rejected, because a website
could make its name resolve to this machine (DNS rebinding).
"""

_POLICY = (
    "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)

_CONTENT_TYPES = {
    "html": "text/html; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "svg": "image/svg+xml",
}

_MAX_BODY_BYTES = 1 << 20
_WRONG_HOST = "open this page at 127.0.0.1 or localhost; from another machine, use a tunnel"
_WRONG_TOKEN = "use the full URL that paxos-ray ui printed, with its token"


@dataclass(frozen=True)
class Post:
    """An endpoint that only accepts a same-origin POST, with its parameters in a JSON object.

    The token goes in a header. A form cannot set one, and another site's script would need a CORS
    preflight, which this server never grants."""

    function: Callable[..., Any]

    def __call__(self, /, **parameters: str) -> Any:
        """Call the endpoint's function."""
        return self.function(**parameters)


class PageServer(ThreadingHTTPServer):
    """The HTTP server. `serve_forever` runs until Ctrl-C.

    Raises `OSError` if the port is in use.
    """

    daemon_threads = True
    request_queue_size = 64  # browsers request many script modules concurrently

    def __init__(self, page: str, endpoints: Endpoints, port: int = 0) -> None:
        """Create a server for `page`, an HTML file in `static/`. Port 0 picks a free port."""
        self.page = page
        self.files = dict(_files_below(files("paxos_ray.cli.ui") / "static", "/static"))
        self.token = secrets.token_urlsafe(16)
        self.endpoints = endpoints
        self.opened = threading.Event()
        """Set once a browser has requested the page."""
        super().__init__((LOOPBACK_IP, port), _Handler)

    @property
    def url(self) -> str:
        """The URL to open in a browser, including the token."""
        return f"http://{LOOPBACK_IP}:{self.server_port}/?token={self.token}"

    @contextmanager
    def in_background(self) -> Iterator[Self]:
        """Serve requests from a thread, closing the server when the context exits."""
        thread = threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True)
        with self:
            thread.start()
            try:
                yield self
            finally:
                self.shutdown()


def _files_below(folder: Traversable, path: str) -> Iterator[tuple[str, bytes]]:
    """Yield the URL path and contents of each file that may be served.

    Files are read up front because another release may be installed later.
    """
    for item in folder.iterdir():
        if item.is_dir():
            yield from _files_below(item, f"{path}/{item.name}")
        elif item.name.rpartition(".")[2] in _CONTENT_TYPES:
            yield f"{path}/{item.name}", item.read_bytes()


class _Handler(BaseHTTPRequestHandler):
    server: PageServer

    def do_GET(self) -> None:
        """Handle a GET request."""
        url = urlsplit(self.path)
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        has_token = hmac.compare_digest(query.pop("token", "").encode(), self.server.token.encode())
        if not _LOOPBACK.fullmatch(self.headers.get("Host", "")):
            self._send_json(HTTPStatus.FORBIDDEN, {"error": _WRONG_HOST})
        elif url.path in self.server.files:
            self._send_file(url.path)
        elif not has_token:
            self._send_json(HTTPStatus.FORBIDDEN, {"error": _WRONG_TOKEN})
        elif url.path == "/":
            self._send_file(f"/static/{self.server.page}")
            self.server.opened.set()
        elif (endpoint := self.server.endpoints.get(url.path[1:])) is None:
            self._send_json(HTTPStatus.NOT_FOUND, {"error": f"there is no {url.path}"})
        elif isinstance(endpoint, Post):
            self._send_json(HTTPStatus.METHOD_NOT_ALLOWED, {"error": f"{url.path} needs a POST"})
        else:
            self._call(endpoint, query)

    def do_POST(self) -> None:
        """Handle a request to a `Post` endpoint."""
        endpoint = self.server.endpoints.get(self.path[1:])
        if reason := self._why_post_is_forbidden():
            self._send_json(HTTPStatus.FORBIDDEN, {"error": reason})
        elif not isinstance(endpoint, Post):
            self._send_json(HTTPStatus.NOT_FOUND, {"error": f"cannot POST to {self.path}"})
        else:
            self._call(lambda: endpoint(**self._read_parameters()), {})

    def _why_post_is_forbidden(self) -> str | None:
        host = self.headers.get("Host", "")
        if not _LOOPBACK.fullmatch(host):
            return _WRONG_HOST
        authorization = self.headers.get("Authorization", "")
        if not hmac.compare_digest(authorization.encode(), f"Bearer {self.server.token}".encode()):
            return _WRONG_TOKEN
        is_own_origin = self.headers.get("Origin") in (None, f"http://{host}")
        if not is_own_origin or self.headers.get("Sec-Fetch-Site") not in (None, "same-origin"):
            return "other sites may not use this server"
        return None

    def _read_parameters(self) -> dict[str, str]:
        length = int(self.headers.get("Content-Length", "0"))
        if not 0 <= length <= _MAX_BODY_BYTES:
            raise ValueError(f"a request may contain at most {_MAX_BODY_BYTES:,} bytes")
        body = json.loads(self.rfile.read(length))
        if not isinstance(body, dict) or not all(isinstance(value, str) for value in body.values()):
            raise ValueError("the body must be a JSON object of strings")
        return body

    def _call(self, endpoint: Callable[..., Any], query: dict[str, str]) -> None:
        try:
            body = endpoint(**query)
        except (LookupError, TypeError, ValueError) as error:
            self._send_json(HTTPStatus.BAD_REQUEST, {"error": str(error)})
        except Exception as error:  # noqa: BLE001 - the page displays any error
            self._send_json(HTTPStatus.INTERNAL_SERVER_ERROR, {"error": str(error)})
        else:
            self._send_json(HTTPStatus.OK, body)

    def _send_file(self, path: str) -> None:
        kind = _CONTENT_TYPES[path.rpartition(".")[2]]
        self._send(HTTPStatus.OK, kind, self.server.files[path])

    def _send_json(self, status: HTTPStatus, body: Any) -> None:
        self._send(status, "application/json", json.dumps(body).encode())

    def _send(self, status: HTTPStatus, kind: str, content: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(content)))
        self.send_header("Content-Security-Policy", _POLICY)
        self.send_header("Referrer-Policy", "no-referrer")
        self.send_header("Cache-Control", "no-store")
        self.send_header("X-Content-Type-Options", "nosniff")
        with suppress(ConnectionError):  # the browser has left the page
            self.end_headers()
            self.wfile.write(content)

    def log_message(self, *_: object) -> None:
        """Suppress request logging."""
