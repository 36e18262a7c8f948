"""Finds the process that owns an embedded island's directory, and opens a line to it."""

import asyncio
import pickle
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from paxos_ray.client.event_loop import set_outcome
from paxos_ray.client.interfaces import ConnectionLost
from paxos_ray.embedding import volume_socket
from paxos_ray.embedding.owner_socket import Address, open_line
from paxos_ray.embedding.ownership import current_owner
from paxos_ray.lines.line import Line
from paxos_ray.storage.owner import Owner
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.signing import Credentials

RESPONSE_TIMEOUT_S = 2.5
"""How long the owner may take for each step of opening a connection."""

RETRY_DELAY_S = 0.05


class OwnerFinder:
    """Connects to the owner of an island's `directory`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._tried_key = b""

    def find(self) -> tuple[Owner, Address | None]:
        """Read the owner's record. Raises `StorageError` if retrying cannot help."""
        try:
            return current_owner(self.directory)
        except PermissionError as error:
            why = f"it cannot be read: {error.strerror}. Run this as the same user as the worker"
            raise StorageError(self.directory, why) from None
        except NotADirectoryError:
            raise StorageError(self.directory, "it is not a folder") from None
        except OSError:  # for example, too many open files
            return Owner(), None

    async def open_line(self, address: Address | None) -> Line | None:
        """Try both sockets of the owner. Returns None if neither responds."""
        self._tried_key = b"" if address is None else address.key
        line = None
        if address is not None:
            with suppress(OSError):
                line = await open_line(address, RESPONSE_TIMEOUT_S)
                if line is None and volume_socket.is_supported():
                    with volume_socket.short_path(self.directory) as path:
                        line = await open_line(address._replace(path=path), RESPONSE_TIMEOUT_S)
        return line

    async def wait_to_retry(self) -> None:
        """Pause after a failed connection attempt.

        Requests a volume socket during the pause, since the owner may be in another container.
        """
        with volume_socket.requesting(self.directory, self._tried_key):
            await asyncio.sleep(RETRY_DELAY_S)


async def introduce(line: Line, method: str, credentials: Credentials) -> Any:
    """Authenticate and return the other end's welcome, or None if it has stopped."""
    response: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
    line.call(method, credentials.introductory.sign(method, b""), partial(set_outcome, response))
    with suppress(ConnectionLost, TimeoutError):
        async with asyncio.timeout(RESPONSE_TIMEOUT_S):
            return pickle.loads(await response)
    return None
