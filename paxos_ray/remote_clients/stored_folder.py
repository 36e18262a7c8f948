"""Gives commands access to the embedded islands in a folder."""

import os
import threading
from pathlib import Path
from urllib.parse import unquote

from paxos_ray.island.island import Island
from paxos_ray.island.names import check_name, directory_of
from paxos_ray.remote_clients.command_proxy import CommandProxy
from paxos_ray.storage.directory import LOCK, STORED
from paxos_ray.storage.file import SUFFIX
from paxos_ray.storage.owner import OWNER
from paxos_ray.storage.paths import local_path
from paxos_ray.wire.errors import UnknownIsland
from paxos_ray.wire.signing import credentials_of


class StoredFolder:
    """A folder that programs pass to `embed` as `storage`."""

    def __init__(self, path: str) -> None:
        self.path = local_path(path, "the folder").absolute()
        self._attached: dict[str, tuple[CommandProxy, Island]] = {}
        self._attaching = threading.Lock()

    @property
    def is_of_one_island(self) -> bool:
        """Whether the path is a single island's directory rather than its parent folder."""
        return _has_island(self.path)

    def islands(self) -> list[str]:
        """Return the sorted names of the folder's islands."""
        return sorted(unquote(each.name) for each in self.path.glob("*") if _has_island(each))

    def attach(self, name: str, secret: bytes | None) -> Island:
        """Return an island handle that is valid until `close`.

        Raises the same errors as `CommandProxy`.
        """
        credentials = credentials_of(check_name(name), secret)
        with self._attaching:
            if name not in self._attached or not self._attached[name][0].running:
                directory = Path(str(directory_of(self.path, name)))
                if not _has_island(directory):
                    others = ", ".join(map(repr, self.islands()))
                    raise UnknownIsland(
                        f"no island {name!r} is stored in "
                        f"{self.path}{others and f', only {others}'}"
                    )
                if name in self._attached:
                    self._leave(name)
                proxy = CommandProxy(name, directory, credentials)
                self._attached[name] = proxy, Island(name, proxy.clients[0])
            return self._attached[name][1]

    def is_attached(self, name: str) -> bool:
        """Return whether `attach` has returned this island."""
        return name in self._attached

    def has_program(self, name: str) -> bool:
        """Return whether a program is running this island, which must be attached."""
        return not self._attached[name][0].owner.is_visitor

    def close(self) -> None:
        """Disconnect from all islands."""
        for name in list(self._attached):
            self._leave(name)

    def _leave(self, name: str) -> None:
        proxy, _ = self._attached.pop(name)
        proxy.close()


def _has_island(directory: Path) -> bool:
    """Return whether the directory holds or held an island, or one is being created."""
    has_mark = any(os.path.exists(directory / name) for name in (OWNER, LOCK, STORED))
    return has_mark or (os.path.isdir(directory) and any(directory.glob(f"*{SUFFIX}")))
