"""Reads the address of an island, which is a gateway's URL, a folder or a Ray cluster."""

import os
import re
from pathlib import Path
from typing import NamedTuple, TypeGuard
from urllib.parse import quote, unquote

from paxos_ray.wire.errors import InvalidArgument

GATEWAY_SCHEME = "paxos-ray://"
GATEWAY_PORT = 7450

_NOT_A_FOLDER = re.compile(r"|auto|local|(?!file:)[\w+.-]+://.*|[^/]*:\d+", re.DOTALL)
_LIKE_A_GATEWAY = re.compile(r"""[\s"']*(https?|paxos([-_]?ray)?):/""", re.IGNORECASE)
_HOST = r"\[(?P<ipv6>[\da-f:.]+)\]|(?P<name>(?:[\w-]{1,63}\.)*[\w-]{1,63}\.?)"
_ENDPOINT = rf"(?a)(?:{_HOST})(?::(?P<port>\d{{1,5}}))?"
_FORM = f"write {GATEWAY_SCHEME}HOST:PORT[,HOST:PORT], optionally with ?ca=FILE or ?tls=off"
_NO_SECRET = "Pass the secret separately"


class Endpoint(NamedTuple):
    """A host name or IP address, and a port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class GatewayAddress(NamedTuple):
    """The parts of a gateway's URL.

    `authority` is the absolute path of the certificates to trust, or empty for the system's.
    """

    endpoints: tuple[Endpoint, ...]
    uses_tls: bool = True
    authority: str = ""

    @property
    def url(self) -> str:
        """The URL in its canonical form, which works from any directory."""
        url = GATEWAY_SCHEME + ",".join(map(str, self.endpoints))
        if not self.uses_tls:
            return f"{url}?tls=off"
        return f"{url}?ca={quote(os.fsencode(self.authority))}" if self.authority else url


def is_gateway(address: str | None) -> TypeGuard[str]:
    """Return whether an address is meant as a gateway's URL."""
    return address is not None and address.lower().startswith(GATEWAY_SCHEME)


def is_folder(address: str | None) -> TypeGuard[str]:
    """Return whether an address is a directory, existing or not. Ray addresses have a port."""
    if address is None or _NOT_A_FOLDER.fullmatch(address):
        return False
    is_path = os.path.isdir(address) or address.startswith(("/", ".", "~", "file:"))
    return is_path or ":" not in address


def checked_address(address: object, storage: object) -> str:
    """Return an `address` argument as a string. Raises `InvalidArgument`."""
    if storage is not None:
        raise InvalidArgument("pass either address or storage, not both")
    if isinstance(address, os.PathLike):
        return os.path.abspath(os.path.expanduser(os.fsdecode(address)))
    if not isinstance(address, str) or address in ("", "local"):
        shown = repr(address) if isinstance(address, str) else type(address).__name__
        raise InvalidArgument(
            f"address must be a gateway's URL, a folder or a running Ray cluster, not {shown}"
        )
    if _LIKE_A_GATEWAY.match(address) and not is_gateway(address):
        raise InvalidArgument(f"address is not a gateway's URL: {_FORM}, without spaces or quotes")
    return address


def parse_gateway(url: str) -> GatewayAddress:
    """Parse a gateway's URL. Raises `InvalidArgument`, without quoting a possible secret."""
    hosts, _, option = url[len(GATEWAY_SCHEME) :].rstrip("\r\n").partition("?")
    if "@" in hosts:
        raise InvalidArgument("a gateway's address contains no secret: pass that separately")
    endpoints = tuple(map(_parse_endpoint, hosts.removesuffix("/").lower().split(",")))
    if option in ("", "tls=off"):
        return GatewayAddress(endpoints, uses_tls=not option)
    name, _, file = option.partition("=")
    authority = os.path.expanduser(unquote(file, errors="surrogateescape"))
    if name != "ca" or not file or "&" in file or _has_suffix(file, authority):
        raise InvalidArgument(f"a gateway's address has an invalid option: {_FORM}. {_NO_SECRET}")
    return GatewayAddress(endpoints, authority=os.path.abspath(authority))


def _has_suffix(file: str, path: str) -> bool:
    """Return whether something follows the file in `?ca=`. Errors about `path` would quote it."""
    is_suspect = "#" in file or "?" in file or any(map(os.path.isfile, Path(path).parents))
    return is_suspect and not os.path.exists(path)


def _parse_endpoint(text: str) -> Endpoint:
    match = re.fullmatch(_ENDPOINT, text)
    port = 0 if match is None else int(match["port"] or GATEWAY_PORT)
    if match is None or not 0 < port < 1 << 16:
        raise InvalidArgument(
            f"a gateway's address has an invalid host or port: {_FORM}. {_NO_SECRET}"
        )
    return Endpoint(match["ipv6"] or match["name"], port)
