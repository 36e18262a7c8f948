"""TLS for lines. If Ray is configured to use TLS, lines use the same certificates.

Ray reads its settings from the environment variables `RAY_USE_TLS`, `RAY_TLS_SERVER_CERT`,
`RAY_TLS_SERVER_KEY` and `RAY_TLS_CA_CERT`. As with Ray, each end verifies the other's certificate.
A line to a gateway is independent of those settings, and uses `Trust`.
"""

import os
import ssl
import stat
from functools import cache

from paxos_ray.wire.errors import InvalidArgument


def uses_tls() -> bool:
    """Return whether Ray uses TLS."""
    return os.environ.get("RAY_USE_TLS", "0").lower() in ("1", "true")


def client_context() -> ssl.SSLContext | None:
    """Return the client TLS context, or None if TLS is off.

    Raises `OSError` if the files cannot be used.
    """
    return _context(ssl.PROTOCOL_TLS_CLIENT) if uses_tls() else None


def server_context() -> ssl.SSLContext | None:
    """Return the server TLS context, or None if TLS is off.

    Raises `OSError` if the files cannot be used.
    """
    return _context(ssl.PROTOCOL_TLS_SERVER) if uses_tls() else None


@cache
def _context(protocol: int) -> ssl.SSLContext:
    try:
        files = [os.environ[f"RAY_TLS_{name}"] for name in ("SERVER_CERT", "SERVER_KEY", "CA_CERT")]
    except KeyError as missing:
        raise OSError(f"RAY_USE_TLS is set, but {missing} is not") from None
    certificate, key, authority = files
    context = ssl.SSLContext(protocol)
    context.load_cert_chain(certificate, key)
    context.load_verify_locations(authority)
    context.verify_mode = ssl.CERT_REQUIRED
    return context


def file_version(path: str | os.PathLike[str]) -> tuple[int, ...] | None:
    """Return a value that changes when a file is written or replaced, even behind a symlink.

    Returns None if the file is missing or is not a regular file. A pipe can be read only once.
    """
    try:
        file = os.stat(path)
    except OSError:
        return None
    version = file.st_dev, file.st_ino, file.st_size, file.st_mtime_ns, file.st_ctime_ns
    return version if stat.S_ISREG(file.st_mode) else None


class Trust:
    """The authorities that a gateway's client trusts: those in a file, or else the system's."""

    def __init__(self, authority: str) -> None:
        self._authority = authority
        self._version: object = None
        self._context: ssl.SSLContext | None = None

    def context(self) -> ssl.SSLContext:
        """Return the context for a new connection, reading the file again if it has changed.

        Raises `InvalidArgument` if the file has never been usable.
        """
        version = file_version(self._authority or ssl.get_default_verify_paths().cafile or "")
        if self._context is None or version not in (None, self._version):
            try:
                self._context = self._load()
                self._version = version
            except OSError as error:
                if self._context is None:
                    raise InvalidArgument(  # without the path, which may be a misplaced secret
                        f"the certificates after ?ca= cannot be read: {error.strerror}. Name a PEM "
                        "file there, and pass the secret separately"
                    ) from None
        return self._context

    def _load(self) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self._authority or None)
        if self._authority:
            # The defaults reject an authority without the key usage extension, which
            # `openssl req -x509` omits.
            context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        return context
