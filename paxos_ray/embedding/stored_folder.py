"""The embedded islands in a folder, as the commands use them."""

from __future__ import annotations

import os
import threading
from pathlib import Path
from urllib.parse import unquote

from paxos_ray.embedding.command_client import CommandProxy
from paxos_ray.island.island import Island
from paxos_ray.island.names import check_name, directory_of
from paxos_ray.storage.directory import LOCK, STORED
from paxos_ray.storage.file import SUFFIX
from paxos_ray.storage.owner import OWNER
from paxos_ray.storage.paths import local_path
from paxos_ray.wire.errors import UnknownIsland
from paxos_ray.wire.signing import credentials_of


class StoredFolder:
    """The folder at `path`, which programs pass to `embed` as their `storage`."""

    def __init__(self, path: str) -> None:
        self.path = local_path(path, "the folder").absolute()
        self._attached: dict[str, tuple[CommandProxy, Island]] = {}
        self._attaching = threading.Lock()

    @property
    def is_of_one_island(self) -> bool:
        """Whether it is the directory of an island instead, which lies in such a folder."""
        return _has_island(self.path)

    def islands(self) -> list[str]:
        """The names of its islands, sorted."""
        return sorted(unquote(each.name) for each in self.path.glob("*") if _has_island(each))

    def attach(self, name: str, secret: bytes | None) -> Island:
        """A handle of an island, until `close`. Raises the errors of `CommandProxy`."""
        credentials = credentials_of(check_name(name), secret)
        with self._attaching:
            if name not in self._attached or not self._attached[name][0].running:
                directory = Path(str(directory_of(self.path, name)))
                if not _has_island(directory):
                    others = ", ".join(map(repr, self.islands()))
                    raise UnknownIsland(
                        f"no island {name!r} is stored in {self.path}{others and f', but {others}'}"
                    )
                if name in self._attached:
                    self._leave(name)
                proxy = CommandProxy(name, directory, credentials)
                self._attached[name] = proxy, Island(name, proxy.clients[0])
            return self._attached[name][1]

    def is_attached(self, name: str) -> bool:
        """Whether `attach` has returned this island."""
        return name in self._attached

    def has_program(self, name: str) -> bool:
        """Whether a program runs this island, which is attached."""
        return not self._attached[name][0].owner.is_visitor

    def close(self) -> None:
        """Leave all islands."""
        for name in list(self._attached):
            self._leave(name)

    def _leave(self, name: str) -> None:
        proxy, _ = self._attached.pop(name)
        proxy.close()


def _has_island(directory: Path) -> bool:
    """Whether an island is stored there, or was, or is being founded."""
    has_mark = any(os.path.exists(directory / name) for name in (OWNER, LOCK, STORED))
    return has_mark or (os.path.isdir(directory) and any(directory.glob(f"*{SUFFIX}")))
