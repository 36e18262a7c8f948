"""A gateway's certificate, which is loaded again when its files change."""

from __future__ import annotations

import asyncio
import errno
import logging
import re
import ssl
import time
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from paxos_ray.client.event_loop import in_thread
from paxos_ray.lines.tls import file_version

log = logging.getLogger("paxos_ray")

CHECK_INTERVAL_S = 1.0

_WARNING_INTERVAL_S = 86_400
_MAX_NOTICE_S = 30 * 86_400
_NOTICE_FRACTION = 0.25  # cert-manager renews when a third of the lifetime is left

_VALIDITY = re.compile(rb"\x30[\x1e\x20\x22]" + rb"(?:\x17\x0d|\x18\x0f)(\d{12,14}Z)" * 2)
"""A certificate's two dates in DER. `ssl` decodes only certificates that it has verified."""


class _Pair(NamedTuple):
    """A loaded certificate and key, with the Unix times between which they are valid."""

    context: ssl.SSLContext
    start: float
    end: float

    @property
    def is_valid(self) -> bool:
        return self.start <= time.time() <= self.end

    @property
    def validity(self) -> str:
        return f"is valid from {_date(self.start)} to {_date(self.end)}"


class Certificate:
    """The certificate in these PEM files. Raises `OSError` if they cannot be loaded."""

    def __init__(self, chain: Path, key: Path | None = None) -> None:
        self._chain = chain
        self._key = key or chain
        # Versions are read first, so that a change during the load causes another load.
        self._served_versions = self._reported_versions = self._file_versions()
        self._served = self._load()
        self._last_warning = "", 0.0

    @property
    def context(self) -> ssl.SSLContext:
        """The context for a new connection."""
        return self._served.context

    @property
    def is_valid(self) -> bool:
        """Whether the certificate that new connections receive is valid now."""
        return self._served.is_valid

    async def keep_current(self) -> None:
        """Call `check` periodically, in a thread because the files may be on a slow volume."""
        while True:
            with suppress(RuntimeError):  # the system has no thread to spare
                await in_thread(self.check)
            await asyncio.sleep(CHECK_INTERVAL_S)

    def check(self) -> None:
        """Switch to changed files if they are usable, and warn if the certificate expires soon."""
        versions = self._file_versions()
        if versions != self._served_versions:
            problem = (
                "a file is missing or not a regular file" if None in versions else self._switch()
            )
            if problem is None:
                self._served_versions = versions
                log.warning("the gateway loaded %s, which %s", self._chain, self._served.validity)
            elif versions != self._reported_versions:
                log.warning("the gateway keeps its current certificate, because %s", problem)
            self._reported_versions = versions
        self._warn_of_expiry()

    def _switch(self) -> str | None:
        """Serve the pair that is in the files now, or return why that is impossible."""
        try:
            pair = self._load()
        except OSError as error:
            return f"{self._chain} and its key cannot be loaded: {error.strerror}"
        if self.is_valid and not pair.is_valid:
            return f"{self._chain} {pair.validity}"
        self._served = pair
        return None

    def _warn_of_expiry(self) -> None:
        pair, now = self._served, time.time()
        if not pair.is_valid:
            warning = f"{pair.validity}, so clients reject it and the gateway is not ready"
        elif pair.end - now < min(_MAX_NOTICE_S, _NOTICE_FRACTION * (pair.end - pair.start)):
            warning = f"expires on {_date(pair.end)}"
        else:
            return
        last_warning, warned_at = self._last_warning
        if warning != last_warning or now - warned_at >= _WARNING_INTERVAL_S:
            log.warning("the gateway's certificate %s: replace %s", warning, self._chain)
            self._last_warning = warning, now

    def _file_versions(self) -> tuple[object, ...]:
        return file_version(self._chain), file_version(self._key)

    def _load(self) -> _Pair:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.num_tickets = 0  # clients do not resume sessions
        context.load_cert_chain(self._chain, self._key, password=b"")  # never prompts
        with suppress(ValueError):
            if dates := _VALIDITY.search(_presented_by(context)):
                return _Pair(context, *map(_unix_time, dates.groups()))
        raise OSError(errno.EINVAL, "its dates are malformed")


def _presented_by(context: ssl.SSLContext) -> bytes:
    """Return a server's certificate as DER. Its file may be a pipe, or may have changed since."""
    unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    unverified.check_hostname = False
    unverified.verify_mode = ssl.CERT_NONE
    requests, responses = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = unverified.wrap_bio(responses, requests)
    server = context.wrap_bio(requests, responses, server_side=True)
    for side in (client, server) * 3:  # a handshake takes at most two round trips
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return client.getpeercert(binary_form=True) or b""


def _unix_time(text: bytes) -> float:
    if len(text) == len("YYMMDDHHMMSSZ"):
        text = (b"19" if text >= b"50" else b"20") + text
    return datetime.strptime(text.decode(), "%Y%m%d%H%M%S%z").timestamp()


def _date(unix_time: float) -> str:
    return f"{datetime.fromtimestamp(unix_time, UTC):%Y-%m-%d %H:%M:%S} UTC"
