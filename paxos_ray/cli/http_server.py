"""Serves one page and its JSON endpoints to browsers on this machine that know a token."""

from __future__ import annotations

import hmac
import json
import re
import secrets
from collections.abc import Callable, Mapping
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib.resources import files
from typing import Any
from urllib.parse import parse_qsl, urlsplit

HOST = "127.0.0.1"

Endpoints = Mapping[str, Callable[..., Any]]
"""The JSON endpoints, by path. Each function gets the query's parameters as strings, and returns a
value that JSON can represent. It raises `LookupError` or `ValueError` for invalid parameters."""

_LOOPBACK = re.compile(r"(127\.0\.0\.1|localhost|\[::1\])(:\d+)?", re.IGNORECASE)
"""The accepted `Host` headers. Any port is allowed, because a tunnel has its own. Other names are
not, because a website could make its name resolve to this machine (DNS rebinding)."""

_POLICY = (
    "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; connect-src 'self'"
)


class PageServer(ThreadingHTTPServer):
    """The server. `serve_forever` answers until Ctrl-C. Raises `OSError` if the port is in use."""

    daemon_threads = True

    def __init__(self, endpoints: Endpoints, port: int = 0) -> None:
        """With `port` 0, any free port is used."""
        self.token = secrets.token_urlsafe(16)
        self.endpoints = endpoints
        super().__init__((HOST, port), _Handler)

    @property
    def url(self) -> str:
        """The address for a browser, with the token."""
        return f"http://{HOST}:{self.server_port}/?token={self.token}"


class _Handler(BaseHTTPRequestHandler):
    server: PageServer

    def do_GET(self) -> None:
        """Answer a request."""
        url = urlsplit(self.path)
        query = dict(parse_qsl(url.query))
        has_token = hmac.compare_digest(query.pop("token", "").encode(), self.server.token.encode())
        if not _LOOPBACK.fullmatch(self.headers.get("Host", "")):
            reason = (
                "open this page at 127.0.0.1 or localhost, from another machine through a tunnel"
            )
            self._send_json(HTTPStatus.FORBIDDEN, {"error": reason})
        elif not has_token:
            reason = "use the whole address that paxos-ray ui has printed, with its token"
            self._send_json(HTTPStatus.FORBIDDEN, {"error": reason})
        elif url.path == "/":
            page = (files("paxos_ray.cli") / "page.html").read_bytes()
            self._send(HTTPStatus.OK, "text/html; charset=utf-8", page)
        elif (endpoint := self.server.endpoints.get(url.path[1:])) is None:
            self._send_json(HTTPStatus.NOT_FOUND, {"error": f"there is no {url.path}"})
        else:
            self._call(endpoint, query)

    def _call(self, endpoint: Callable[..., Any], query: dict[str, str]) -> None:
        try:
            body = endpoint(**query)
        except (LookupError, TypeError, ValueError) as error:
            self._send_json(HTTPStatus.BAD_REQUEST, {"error": f"{type(error).__name__}: {error}"})
        except Exception as error:  # noqa: BLE001 - the page shows it, whatever it is
            self._send_json(HTTPStatus.INTERNAL_SERVER_ERROR, {"error": str(error)})
        else:
            self._send_json(HTTPStatus.OK, body)

    def _send_json(self, status: HTTPStatus, body: Any) -> None:
        self._send(status, "application/json", json.dumps(body).encode())

    def _send(self, status: HTTPStatus, kind: str, content: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(content)))
        self.send_header("Content-Security-Policy", _POLICY)
        self.send_header("Referrer-Policy", "no-referrer")
        self.send_header("Cache-Control", "no-store")
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, *_: object) -> None:
        """Print nothing."""
