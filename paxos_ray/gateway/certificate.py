"""A gateway's certificate, which is loaded again when its files change."""

import asyncio
import binascii
import errno
import re
import ssl
import time
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from paxos_ray.client.event_loop import in_thread
from paxos_ray.lines.tls import file_version
from paxos_ray.system.logs import log

CHECK_INTERVAL_S = 1.0

_WARNING_INTERVAL_S = 86_400
_MAX_NOTICE_S = 30 * 86_400
_NOTICE_FRACTION = 0.25  # cert-manager renews when a third of the lifetime is left

_VALIDITY = re.compile(rb"\x30[\x1e\x20\x22]" + rb"(?:\x17\x0d|\x18\x0f)(\d{12,14}Z)" * 2)
"""A certificate's two dates in DER. `ssl` decodes only certificates that it has verified."""

_PEM_BODY = re.compile(rb"CERTIFICATE-----([^-]+)-----END")


class _Period(NamedTuple):
    """The Unix times between which a certificate is valid."""

    start: float
    end: float

    @property
    def is_valid(self) -> bool:
        return self.start <= time.time() <= self.end

    @property
    def ends_soon(self) -> bool:
        notice_s = min(_MAX_NOTICE_S, _NOTICE_FRACTION * (self.end - self.start))
        return self.end - time.time() < notice_s

    @property
    def validity(self) -> str:
        return f"is valid from {_date(self.start)} to {_date(self.end)}"


class _Pair(NamedTuple):
    """A loaded certificate and key, with the periods of the certificate and of its issuers."""

    context: ssl.SSLContext
    period: _Period
    issuers: list[_Period]

    @property
    def flaw(self) -> str | None:
        """Why clients may reject the certificate now, if they may."""
        if not self.period.is_valid:
            return self.period.validity
        invalid = (issuer for issuer in self.issuers if not issuer.is_valid)
        return next((f"has an issuer that {issuer.validity}" for issuer in invalid), None)

    @property
    def rank(self) -> tuple[bool, bool]:
        return self.period.is_valid, self.flaw is None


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
        """Whether the certificate that new connections receive is valid now.

        Its issuers do not count, because clients may know another path to an authority.
        """
        return self._served.period.is_valid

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
                validity = self._served.period.validity
                log.warning("the gateway loaded %s, which %s", self._chain, validity)
            elif versions != self._reported_versions:
                log.warning("the gateway keeps its current certificate, because %s", problem)
            self._reported_versions = versions
        self._warn_of_expiry()

    def _switch(self) -> str | None:
        """Serve the pair that is in the files now, or return why that is impossible."""
        try:
            pair = self._load()
        except OSError as error:
            return (
                f"{self._chain} and its key cannot be loaded: {error.strerror}. They must be "
                "unencrypted PEM, and belong together"
            )
        if pair.rank < self._served.rank:
            return f"{self._chain} {pair.flaw}"
        self._served = pair
        return None

    def _warn_of_expiry(self) -> None:
        pair, now = self._served, time.time()
        if not pair.period.is_valid:
            warning = f"{pair.flaw}, so clients reject it and the gateway is not ready"
        elif pair.period.ends_soon:
            warning = f"expires on {_date(pair.period.end)}"
        elif pair.flaw is not None:
            warning = f"{pair.flaw}, so clients may reject it"
        elif ends := [issuer.end for issuer in pair.issuers if issuer.ends_soon]:
            warning = f"has an issuer that expires on {_date(min(ends))}"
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
        if (period := _period_of(_presented_by(context))) is None:
            raise OSError(errno.EINVAL, "its dates are malformed")
        return _Pair(context, period, _issuers_in(self._chain))


def _issuers_in(chain: Path) -> list[_Period]:
    """Return the periods of the certificates after the first. A pipe cannot be read again."""
    bodies = _PEM_BODY.findall(chain.read_bytes())[1:] if chain.is_file() else []
    with suppress(binascii.Error):
        return [period for body in bodies if (period := _period_of(binascii.a2b_base64(body)))]
    return []


def _period_of(der: bytes) -> _Period | None:
    with suppress(ValueError):
        if dates := _VALIDITY.search(der):
            return _Period(*map(_unix_time, dates.groups()))
    return None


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
