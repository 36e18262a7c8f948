"""Removes credentials, cookies and request bodies from HTTP client errors before they are stored.

These errors hold their request and response, and their messages contain the URL. The application
may still use those objects, so only copies are modified. The client libraries are recognized by
their class names and are never imported.
"""

import copy
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

from paxos_ray.machines.errors import format_error
from paxos_ray.machines.user_code.reductions.common import members_of, new_exception, set_members
from paxos_ray.machines.user_code.user_modules import is_user_module
from paxos_ray.machines.values.scalar_types import ATOMS

_CLIENTS: Final = (
    *("aiohttp", "multidict", "yarl"),
    *("botocore", "httpcore", "httpcore2", "httpx", "httpx2", "requests", "urllib3"),
    *("http.client", "urllib.error"),
)
_REQUESTS: Final = "Request", "PreparedRequest", "AWSPreparedRequest"
_MESSAGES: Final = *_REQUESTS, "Response", "AWSResponse", "Session"
_BODIES: Final = "_content", "body", "data", "files", "json"
"""The attributes in which a request can hold its body."""

_HEADERS: Final = (
    *("Headers", "CaseInsensitiveDict", "HeadersDict", "HTTPHeaderDict", "HTTPMessage"),
    *("CIMultiDict", "CIMultiDictProxy"),
)
_COOKIES: Final = "Cookies", "RequestsCookieJar"
_DROPPED: Final = "BasicAuth", "ClientResponse", "HTTPResponse"
"""A password, and responses that are tied to a connection and cannot be copied."""

_CONTAINERS: Final = list, tuple, set, frozenset

_MASK: Final = "***"
_MIN_SECRET_LENGTH: Final = 8  # a shorter secret could appear in a message by chance

_SECRET_NAME: Final = re.compile(
    r"(?!.*(idempotency|page(?!r)|continuation))"
    r".*(authorization|authentication|auth|cookie2?|key|token|jwt|secret|password|passphrase"
    r"|credentials?|signature|sig)",
    re.IGNORECASE,
)
"""Matches the full name of a header or parameter that holds a credential."""

_USER_IN_URL: Final = re.compile(r'://[^\s/?#"]*@')
_PARAMETER: Final = re.compile(r"""((?:^|[?&])([\w.-]{1,64})=)[^\s?&#'"<>\\]+""")
_BODY_FIELD: Final = re.compile(r'"([\w.-]{1,64})":\s*"([^"\\]+)"|(?:^|&)([\w.-]{1,64})=([^&]+)')
_MAX_SEARCHED_LENGTH: Final = 1 << 16
_REFUSED_HEADER: Final = re.compile(r"""(header value:? )b?('[^'\n]*'|"[^"\n]*")""")
_ERROR_IN_TRACEBACK: Final = re.compile(rf"\n({'|'.join(map(re.escape, _CLIENTS))})\.[\w.]+: ")
"""Matches an HTTP client error in a traceback.

When Ray cannot pickle an error, it forwards only the traceback.
"""


class Redactor:
    """Redacts the credentials in an error, its causes and any errors that it contains.

    Does nothing unless one of those errors comes from an HTTP client.
    """

    def __init__(self, error: BaseException) -> None:
        self._error = error
        found = list(_http_values(error))
        self._is_needed = bool(found)
        quotable = (secret for each in found for secret in _secrets_in(each))
        secrets = {secret for secret in quotable if len(secret) >= _MIN_SECRET_LENGTH}
        self._secrets = sorted(secrets, key=lambda secret: (-len(secret), secret))
        self._copies: dict[int, Any] = {}
        self._has_changed = False

    def text(self, text: str) -> str:
        """Remove credentials from a string that describes the error, such as its traceback."""
        if not self._is_needed:
            return text
        redacted = _USER_IN_URL.sub("://", text)
        redacted = _REFUSED_HEADER.sub(rf"\1{_MASK}", redacted)
        for secret in self._secrets:  # a server or a wrapping error may quote them
            redacted = redacted.replace(secret, _MASK)
        redacted = _PARAMETER.sub(_masked_parameter, redacted)
        self._has_changed |= redacted != text
        return redacted

    def error(self) -> BaseException:
        """Return a copy of the error without credentials, or the error itself if it has none.

        As with pickling, the traceback and causes are not copied.
        """
        redacted: BaseException = self._copy(self._error) if self._is_needed else self._error
        return redacted if self._has_changed else self._error

    def _copy(self, value: Any) -> Any:
        kind = type(value)
        if kind is str:
            return self.text(value)
        if kind is bytes:
            return self.text(value.decode("latin-1")).encode("latin-1")
        if kind is dict:
            return {key: self._copy(each) for key, each in value.items()}
        if kind in _CONTAINERS:
            kept = [each for each in value if _client_class(each) not in _DROPPED]
            self._has_changed |= len(kept) < len(value)
            return kind(map(self._copy, kept))
        if id(value) in self._copies:
            return self._copies[id(value)]
        if isinstance(value, BaseException):
            return self._copy_error(value)
        try:
            return self._copy_object(value)
        except Exception:  # noqa: BLE001 - drop anything that cannot be redacted
            self._has_changed = True
            return None

    def _copy_error(self, error: BaseException) -> BaseException:
        args = self._copy(error.args)
        duplicate = self._copies[id(error)] = new_exception(type(error), args)
        vars(duplicate).update(self._copy(vars(error)))
        if _client_class(error) == "HTTPError":
            vars(duplicate).pop("_closer", None)  # urllib's, which holds the response
        set_members(duplicate, {**self._copy(members_of(error)), "args": args})
        return duplicate

    def _copy_object(self, value: Any) -> Any:
        name = _client_class(value)
        if name == "URL":
            return type(value)(self.text(str(value)))
        if name in _COOKIES:
            self._has_changed |= bool(value)
            return type(value)()
        if name in _DROPPED:
            self._has_changed = True
            return None
        if name in _HEADERS:
            return self._copy_headers(value)
        if next(_http_values(value), None) is None:
            return value
        if _is_named_tuple(value):
            return value._make(map(self._copy, value))
        return self._copy_holder(value) if _attributes(value) else value

    def _copy_headers(self, headers: Any) -> Any:
        items = _header_items(headers)
        kept = [(key, self._copy(each)) for key, each in items if not _is_secret(key)]
        self._has_changed |= len(kept) < len(items)
        if _client_class(headers) != "HTTPMessage":
            return type(headers.copy())(kept)  # a proxy's copy is the mapping behind it
        message = type(headers)()
        for key, each in kept:
            message[key] = each
        return message

    def _copy_holder(self, value: Any) -> Any:
        """Copy a request, a response, or a user object that contains one."""
        duplicate = value if hasattr(value, "__del__") else copy.copy(value)
        if duplicate is value:
            raise TypeError("it cannot be copied without harm to the original")
        if _client_class(value) == "Response":
            vars(duplicate).pop("_cookies", None)  # an unpicklable httpx cache
        self._copies[id(value)] = duplicate
        attributes = dict(_attributes(duplicate))
        if name := _client_class(value):
            self._strip(attributes, _BODIES if name in _REQUESTS else ())
        for name, each in self._copy(attributes).items():
            object.__setattr__(duplicate, name, each)
        return duplicate

    def _strip(self, attributes: dict[str, Any], bodies: Iterable[str]) -> None:
        """Remove the secret parts from the attributes of a request, response or session."""
        for name in ("auth", *bodies):
            if attributes.get(name) not in (None, b""):
                attributes[name] = b"" if name == "_content" else None
                self._has_changed = True
        for name in ("headers", "params", "cookies"):
            if type(fields := attributes.get(name)) is dict:  # as the caller passed them
                kept = [key for key in fields if name != "cookies" and not _is_secret(key)]
                attributes[name] = {key: fields[key] for key in kept}
                self._has_changed |= len(kept) < len(fields)
        if any(attributes.get("hooks", {}).values()):  # such as methods of `HTTPDigestAuth`
            attributes["hooks"] = {event: [] for event in attributes["hooks"]}
            self._has_changed = True


def format_redacted(error: BaseException) -> str:
    """Format an error's type and message without any HTTP credentials."""
    return Redactor(error).text(format_error(error))


def _is_secret(name: object) -> bool:
    return _SECRET_NAME.fullmatch(_decoded(name)) is not None


def _decoded(text: object) -> str:
    return text.decode("latin-1") if isinstance(text, bytes) else str(text)


def _masked_parameter(found: re.Match[str]) -> str:
    beginning, name = found.groups()
    return beginning + _MASK if _is_secret(name) else found[0]


def _client_class(value: object) -> str:
    """Return the name of the nearest HTTP client class in the value's MRO, or ""."""
    for cls in type(value).__mro__:
        module = str(cls.__module__)
        if module in _CLIENTS or module.partition(".")[0] in _CLIENTS:
            return cls.__name__
    return ""


def _is_named_tuple(value: object) -> bool:
    return isinstance(value, tuple) and hasattr(value, "_make")


def _header_items(headers: Any) -> list[tuple[Any, Any]]:
    return list(headers.raw if hasattr(headers, "raw") else headers.items())


def _secrets_in(value: object) -> Iterator[str]:
    """Yield the credentials in a collection of headers, or in a request's JSON or form body."""
    kind = _client_class(value)
    for name, content in _header_items(value) if kind in _HEADERS else ():
        if _is_secret(name):
            text = _decoded(content).strip()
            match _decoded(name).lower():
                case "cookie":
                    yield from text.split("; ")
                case "set-cookie":
                    yield from (text, text.partition(";")[0])
                case _:
                    yield from text.split(maxsplit=1)[-1:]  # without a scheme such as Bearer
    for body in map(_attributes(value).get, _BODIES) if kind in _REQUESTS else ():
        if isinstance(body, str | bytes):
            for found in _BODY_FIELD.finditer(_decoded(body[:_MAX_SEARCHED_LENGTH])):
                name, text = filter(None, found.groups())
                if _is_secret(name):
                    yield text


def _http_values(root: object) -> Iterator[object]:
    """Yield the HTTP client objects and traceback strings that are reachable from a value."""
    seen = {}
    left = [root]
    while left:
        value = left.pop()
        if type(value) is str:
            if _ERROR_IN_TRACEBACK.search(value):
                yield value
        elif type(value) not in ATOMS and id(value) not in seen:
            seen[id(value)] = value
            if _client_class(value):
                yield value
            with suppress(Exception):  # a user's class may raise anything
                left.extend(_parts(value))


def _parts(value: Any) -> Iterable[object]:
    if isinstance(value, BaseException):
        return value.args, vars(value), members_of(value), value.__cause__, value.__context__
    if type(value) is dict:
        return value.values()
    if type(value) in _CONTAINERS or _is_named_tuple(value):
        return list(value)
    return _attributes(value).values()


def _attributes(value: Any) -> Mapping[str, Any]:
    """Return the attributes of a request, response or user object.

    Other objects are skipped, because following their attributes could traverse the whole process.
    """
    kind = type(value)
    if isinstance(value, type):
        return {}
    if not (_client_class(value) in _MESSAGES or is_user_module(kind.__module__)):
        return {}
    state: Any = object.__getstate__(value)
    attributes, slots = state if type(state) is tuple else (state, {})
    return {**(attributes or {}), **slots}
