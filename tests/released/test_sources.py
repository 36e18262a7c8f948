"""The files of a stored deployment can be read, and keep their digest."""

import json
from types import SimpleNamespace

from paxos_ray.durable.source.transfer import download
from tests.durable.source.stores import DirectClient
from tests.machines.actors.group import NAME
from tests.released.states import HERE, SOURCE, read


def test_a_source_of_format_1_is_read():
    replica = read(json.loads((HERE / "state-18.json").read_text())["sources"])
    client = DirectClient(SimpleNamespace(replica=replica))
    assert download(client, NAME, SOURCE.digest) == SOURCE
