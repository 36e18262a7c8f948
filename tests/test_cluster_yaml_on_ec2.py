"""What Ray's real AWS provider does to the machines of cluster.yaml. moto simulates EC2 in this
process, and no request leaves it."""

import copy
import os
from collections.abc import Iterator
from typing import Any

import pytest
import yaml
from ray.autoscaler import tags
from ray.autoscaler._private.util import hash_launch_conf

from tests.shown import ROOT
from tests.support.extras import require

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore:datetime.datetime.utcnow:DeprecationWarning"),
]


class Cloud:
    """The configuration and its provider."""

    def __init__(self) -> None:
        from ray.autoscaler._private.aws.node_provider import AWSNodeProvider

        self.config = yaml.safe_load((ROOT / "cluster.yaml").read_text())
        self.provider = AWSNodeProvider(self.config["provider"], self.config["cluster_name"])
        self.types = self.config["available_node_types"]

    def start_workers(self) -> set[str]:
        """Start the minimum number of workers, as the autoscaler does. Returns their disks."""
        subnet = next(iter(self.provider.ec2.subnets.all())).id
        for name, kind in self.types.items():
            if count := kind.get("min_workers"):
                node_config = copy.deepcopy(kind["node_config"]) | {"SubnetIds": [subnet]}
                node_tags = {
                    tags.TAG_RAY_NODE_KIND: tags.NODE_KIND_WORKER,
                    tags.TAG_RAY_USER_NODE_TYPE: name,
                    tags.TAG_RAY_LAUNCH_CONFIG: hash_launch_conf(node_config, self.config["auth"]),
                }
                for _ in range(count):  # moto starts only `MinCount` machines
                    self.provider.create_node(node_config, node_tags, 1)
        machines = map(self.provider.ec2.Instance, self.provider.non_terminated_nodes({}))
        return {disk.id for machine in machines for disk in machine.volumes.all()}

    def give_up_workers(self) -> None:
        """What the autoscaler does when their raylets are dead, and what `ray down` does."""
        first, *others = self.provider.non_terminated_nodes({})
        self.provider.terminate_node(first)
        self.provider.terminate_nodes(others)

    def disks(self, status: str) -> set[str]:
        return {disk.id for disk in self.provider.ec2.volumes.all() if disk.state == status}


@pytest.fixture
def cloud(monkeypatch: pytest.MonkeyPatch) -> Iterator[Cloud]:
    def no_network(*_: Any, **__: Any) -> None:
        pytest.fail("a request was about to leave the process")

    require("moto")
    for name, value in {
        "AWS_ACCESS_KEY_ID": "dummy",
        "AWS_SECRET_ACCESS_KEY": "dummy",
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "MOTO_EC2_LOAD_DEFAULT_AMIS": "false",
    }.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr("botocore.httpsession.URLLib3Session.send", no_network)
    monkeypatch.setattr("ray.autoscaler._private.aws.node_provider.TAG_BATCH_DELAY", 0)
    from moto import mock_aws

    with mock_aws():
        yield Cloud()


def test_rebooted_workers_come_back_with_their_disks(cloud: Cloud) -> None:
    disks = cloud.start_workers()
    assert len(disks) == 5
    cloud.give_up_workers()
    assert cloud.start_workers() == disks


@pytest.mark.parametrize("changed", ["auth", "node_config"])
def test_a_changed_configuration_leaves_the_disks_unused(cloud: Cloud, changed: str) -> None:
    disks = cloud.start_workers()
    cloud.give_up_workers()
    original = copy.deepcopy(cloud.config)
    if changed == "auth":
        cloud.config["auth"]["ssh_user"] = "admin"
    else:
        for kind in cloud.types.values():
            kind["node_config"]["InstanceType"] = "m7i.xlarge"
    assert cloud.start_workers().isdisjoint(disks)
    cloud.give_up_workers()
    cloud.config, cloud.types = original, original["available_node_types"]
    assert cloud.start_workers() == disks


def test_the_disks_outlive_terminated_machines(cloud: Cloud) -> None:
    for kind in cloud.types.values():  # EC2's default for a root volume, which is not moto's
        kind["node_config"]["BlockDeviceMappings"][0]["Ebs"].setdefault("DeleteOnTermination", True)
    disks = cloud.start_workers()
    cloud.provider.ec2.instances.terminate()
    assert cloud.disks("available") == disks
