"""Serves one page, and what it asks for as JSON, to browsers on this machine that know a token."""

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

Answers = Mapping[str, Callable[..., Any]]
"""What the page can ask for, by name. Each function gets the values of the query as texts, and
returns what JSON can say. It raises `LookupError` or `ValueError` for wrong ones."""

_LOOPBACK = re.compile(r"(127\.0\.0\.1|localhost|\[::1\])(:\d+)?", re.IGNORECASE)
"""The accepted `Host` headers. Any port is, because a tunnel has its own. No other name is, because
a website could make its name resolve to this machine (DNS rebinding)."""

_POLICY = (
    "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; connect-src 'self'"
)


class Page(ThreadingHTTPServer):
    """The server. `serve_forever` answers until Ctrl-C. Raises `OSError` if the port is in use."""

    daemon_threads = True

    def __init__(self, answers: Answers, port: int = 0) -> None:
        """`port` 0: any free one."""
        self.token = secrets.token_urlsafe(16)
        self.answers = answers
        super().__init__((HOST, port), _Handler)

    @property
    def url(self) -> str:
        """The address for a browser, with the token."""
        return f"http://{HOST}:{self.server_port}/?token={self.token}"


class _Handler(BaseHTTPRequestHandler):
    server: Page

    def do_GET(self) -> None:
        """Answer a request."""
        asked = urlsplit(self.path)
        query = dict(parse_qsl(asked.query))
        knows = hmac.compare_digest(query.pop("token", "").encode(), self.server.token.encode())
        if not _LOOPBACK.fullmatch(self.headers.get("Host", "")):
            why = "open this page at 127.0.0.1 or localhost, from another machine through a tunnel"
            self._tell(HTTPStatus.FORBIDDEN, {"error": why})
        elif not knows:
            why = "use the whole address that paxos-ray ui has printed, with its token"
            self._tell(HTTPStatus.FORBIDDEN, {"error": why})
        elif asked.path == "/":
            page = (files("paxos_ray.cli") / "page.html").read_bytes()
            self._send(HTTPStatus.OK, "text/html; charset=utf-8", page)
        elif (answer := self.server.answers.get(asked.path[1:])) is None:
            self._tell(HTTPStatus.NOT_FOUND, {"error": f"there is no {asked.path}"})
        else:
            self._answer(answer, query)

    def _answer(self, answer: Callable[..., Any], query: dict[str, str]) -> None:
        try:
            told = answer(**query)
        except (LookupError, TypeError, ValueError) as error:
            self._tell(HTTPStatus.BAD_REQUEST, {"error": f"{type(error).__name__}: {error}"})
        except Exception as error:  # noqa: BLE001 - the page shows it, whatever it is
            self._tell(HTTPStatus.INTERNAL_SERVER_ERROR, {"error": str(error)})
        else:
            self._tell(HTTPStatus.OK, told)

    def _tell(self, status: HTTPStatus, told: Any) -> None:
        self._send(status, "application/json", json.dumps(told).encode())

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
