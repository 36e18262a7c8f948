"""Hides the credentials in URLs that are displayed or logged."""

import re
from dataclasses import fields
from os import PathLike
from typing import Any
from urllib.parse import unquote

_HIDDEN = "***"

_CREDENTIALS = (
    # A password may contain any character and is often unescaped. Digits followed by a slash are a
    # port.
    re.compile(r"(:/{1,2}[^/:\[]*:)(?!\d+[/?])(.+)(?=@)", re.DOTALL),
    re.compile(r"(https?:/{1,2})([^/:@]+)(?=@[^/:]*(?::\d+)?(?:/|$))"),  # a token as the username
    re.compile(r"([?&][^=&/]+=)([^&]+)"),  # such as the signature of a presigned URL
    re.compile(r"(?i)(paxos-ray:/{1,2})(.+)(?=@)"),  # a gateway's secret, around its hosts
    re.compile(r"(?i)(paxos-ray:/{1,2}[^/?#&]+[/?#&])(.+)"),
)

_URL = re.compile(r"\w\w:/")  # `Path` collapses the two slashes in `s3://bucket`
_URL_IN_TEXT = re.compile(r"\w\w://[^\s'\"]+")
_MIN_PART_LENGTH = 4  # shorter parts of a password would match harmless words


def redact_url(url: str | PathLike[str]) -> str:
    """Hide the credentials in a URL so that it can be displayed or logged.

    Args:
        url: A URL or a file system path.

    Returns:
        The URL with its password and query parameter values replaced by `***`. A path is returned
        unchanged, as a string.
    """
    url = str(url)
    if _URL.search(url):
        for pattern in _CREDENTIALS:
            url = pattern.sub(rf"\1{_HIDDEN}", url)
    return url


def redact_text(text: str, url: str) -> str:
    """Remove the credentials in `url` from a message about it.

    Other libraries may quote only part of a password or encode it differently.
    """
    if redact_url(url) == url:
        return text
    secrets = [match[2] for pattern in _CREDENTIALS for match in pattern.finditer(url)]
    secrets += [unquote(secret) for secret in secrets]
    secrets += [part for secret in secrets for part in re.split(r"[/?#@:]", secret)]
    for secret in sorted(secrets, key=len, reverse=True):
        if len(secret) >= _MIN_PART_LENGTH:
            text = text.replace(secret, _HIDDEN)
    return _URL_IN_TEXT.sub(lambda match: redact_url(match[0]), text)


def redacted_repr(self: Any) -> str:
    """Implement `__repr__` for a dataclass whose fields may contain URLs."""
    values = {field.name: getattr(self, field.name) for field in fields(self) if field.repr}
    shown = (f"{k}={redact_url(v) if isinstance(v, str) else v!r}" for k, v in values.items())
    return f"{type(self).__qualname__}({', '.join(shown)})"
