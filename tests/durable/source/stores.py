"""A store of durable actors with sources, for tests that play its deploying programs."""

from concurrent.futures import Future
from typing import Any

from paxos_ray.durable.source.pieces import SourceFiles
from paxos_ray.durable.source.transfer import download, upload
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import Operation
from tests.machines.actors.group import NAME, Store
from tests.machines.shop import Shop


class DirectClient:
    """Applies calls to the replica of a shop. `writes` has all that it has written."""

    level = LEVEL

    def __init__(self, shop: Shop) -> None:
        self._shop = shop
        self.writes: list[Operation] = []

    def write(self, operation: Operation) -> Future[Any]:
        """See `Client.write`."""
        self.writes.append(operation)
        return _done(value_of(self._shop.send(operation)[0]))

    def read(self, query: Operation) -> Future[Any]:
        """See `Client.read`."""
        return _done(self._shop.replica.query(*query))


def _done(value: Any) -> Future[Any]:
    future: Future[Any] = Future()
    future.set_result(value)
    return future


class SourceStore(Store):
    """A group with one host."""

    def __init__(self, shop: Shop, level: int = LEVEL) -> None:
        super().__init__(shop, level)
        self.client: Any = DirectClient(shop)

    def upload(self, files: SourceFiles) -> None:
        """Send the files without deploying them."""
        upload(self.client, NAME, files)

    def has(self, files: SourceFiles) -> bool:
        """Whether the files can be read back."""
        if self.ask("missing_pieces", [files.digest]):
            return False
        assert download(self.client, NAME, files.digest) == files
        return True

    def deploy_files(self, files: SourceFiles, replaces: int) -> int:
        """Deploy the files without sending them."""
        deployment = {"class": "Cart", "methods": {"add": ""}, "max_waiting": 1_000}
        source = {"fingerprint": "code", "source": {"code": (files.digest,)}}
        return self.change("deploy", "h", replaces, deployment | source, 1)

    def release(self, files: SourceFiles, replaces: int) -> None:
        """Send and deploy the files, and let their host take over."""
        self.upload(files)
        self.deploy_files(files, replaces)
        self.join(list(self.hosts())[-1])
