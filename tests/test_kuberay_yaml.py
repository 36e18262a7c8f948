"""The example manifests are valid RayClusters for KubeRay, with the settings that an island needs.

The models below check that each field exists in KubeRay's `ray.io/v1` or in the templates of pods,
and that it has the right type. Ray's own code checks that the autoscaler can read the files.
`tests/kubernetes` checks how Kubernetes admits, places and evicts the pods.
"""

import copy
import os
import re
import subprocess
from collections.abc import Callable
from importlib.metadata import requires
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple

import pytest
import ray
import typer
import yaml
from packaging.requirements import Requirement
from pydantic import BaseModel, ConfigDict, Field, ValidationError, model_validator
from pydantic.alias_generators import to_camel
from ray._private.resource_and_label_spec import ResourceAndLabelSpec
from ray.autoscaler._private.kuberay import autoscaling_config

from paxos_ray.cli import http_middleware
from paxos_ray.cli.app import app
from paxos_ray.cli.commands.http import TOKEN
from paxos_ray.wire.addresses import parse_gateway
from paxos_ray.wire.labels import ZONE
from tests.kubernetes.manifests import DOCS, GATEWAY, IN_MEMORY, STORED, WEB, find, find_all

ROOT = DOCS.parent
Config = dict[str, Any]

Quantity = Annotated[str, Field(pattern=r"^[0-9]+(\.[0-9]+)?(m|[KMGT]i?)?$")]
Name = Annotated[str, Field(pattern=r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$", max_length=63)]


class Model(BaseModel):
    """The base of all models: names as in Kubernetes, strict types, and no unknown fields."""

    model_config = ConfigDict(extra="forbid", strict=True, alias_generator=to_camel)


class KeyRef(Model):
    name: Name
    key: str


class FieldRef(Model):
    field_path: str


class Source(Model):
    secret_key_ref: KeyRef | None = None
    field_ref: FieldRef | None = None

    @model_validator(mode="after")
    def one(self) -> Source:
        if (self.secret_key_ref is None) == (self.field_ref is None):
            raise ValueError("a value comes from one place")
        return self


class Variable(Model):
    name: str
    value: str | None = None  # a string: Kubernetes refuses numbers
    value_from: Source | None = None


class Credential(Model):
    value: str | None = None
    value_from: Source | None = None


class Resources(Model):
    limits: dict[str, Quantity]
    requests: dict[str, Quantity]


class Port(Model):
    name: Annotated[str, Field(max_length=15)]
    container_port: Annotated[int, Field(gt=0, lt=65536)]


class Mount(Model):
    name: Name
    mount_path: Annotated[str, Field(pattern="^/")]


class SecretRef(Model):
    name: Name
    optional: bool = False


class VariableSource(Model):
    secret_ref: SecretRef


class Container(Model):
    name: Name
    image: str
    resources: Resources
    ports: list[Port] = []
    env: list[Variable] = []
    env_from: list[VariableSource] = []
    volume_mounts: list[Mount] = []


class SecurityContext(Model):
    fs_group: Annotated[int, Field(ge=0)]
    fs_group_change_policy: Literal["Always", "OnRootMismatch"]


class Claim(Model):
    claim_name: Name


class Volume(Model):
    name: Name
    persistent_volume_claim: Claim


class Selector(Model):
    match_labels: dict[str, str]


class Spread(Model):
    topology_key: str
    max_skew: Annotated[int, Field(ge=1)]
    min_domains: Annotated[int, Field(ge=1)] | None = None
    when_unsatisfiable: Literal["DoNotSchedule", "ScheduleAnyway"]
    label_selector: Selector
    match_label_keys: list[str] = []

    @model_validator(mode="after")
    def least(self) -> Spread:
        if self.min_domains is not None and self.when_unsatisfiable != "DoNotSchedule":
            raise ValueError("minDomains goes with DoNotSchedule")
        return self


class PodSpec(Model):
    containers: Annotated[list[Container], Field(min_length=1)]
    security_context: SecurityContext | None = None
    affinity: Config = {}
    volumes: list[Volume] = []
    topology_spread_constraints: list[Spread] = []
    termination_grace_period_seconds: int = 30
    share_process_namespace: bool = False
    node_selector: dict[str, str] = {}


class Template(Model):
    spec: PodSpec


class HeadGroup(Model):
    ray_start_params: dict[str, str]
    template: Template
    labels: dict[str, str] = {}


class WorkerGroup(HeadGroup):
    group_name: Name
    replicas: Annotated[int, Field(ge=0)]
    min_replicas: Annotated[int, Field(ge=0)]
    max_replicas: Annotated[int, Field(ge=1)]

    @model_validator(mode="after")
    def ordered(self) -> WorkerGroup:
        if not self.min_replicas <= self.replicas <= self.max_replicas:
            raise ValueError("replicas lie between minReplicas and maxReplicas")
        return self


class Autoscaler(Model):
    version: Literal["v1", "v2"]
    idle_timeout_seconds: int
    upscaling_mode: Literal["Default", "Aggressive", "Conservative"]


class Authentication(Model):
    mode: Literal["disabled", "token"]
    secret_name: Name


class FaultTolerance(Model):
    redis_address: str
    redis_password: Credential


class Spec(Model):
    ray_version: str
    auth_options: Authentication
    gcs_fault_tolerance_options: FaultTolerance
    enable_in_tree_autoscaling: bool
    autoscaler_options: Autoscaler
    head_group_spec: HeadGroup
    worker_group_specs: list[WorkerGroup]


class Metadata(Model):
    name: Name


class RayCluster(Model):
    api_version: Literal["ray.io/v1"]
    kind: Literal["RayCluster"]
    metadata: Metadata
    spec: Spec


class BudgetSpec(Model):
    min_available: int
    selector: Selector


class PodDisruptionBudget(Model):
    api_version: Literal["policy/v1"]
    kind: Literal["PodDisruptionBudget"]
    metadata: Metadata
    spec: BudgetSpec


@pytest.fixture(params=[IN_MEMORY, STORED], ids=["in-memory", "stored"])
def file(request: pytest.FixtureRequest) -> Path:
    return Path(request.param)


@pytest.fixture
def config(file: Path) -> Config:
    return find(file, "RayCluster")


@pytest.fixture
def spec(config: Config) -> Spec:
    return RayCluster.model_validate(config).spec


def groups(spec: Spec) -> list[HeadGroup]:
    return [spec.head_group_spec, *spec.worker_group_specs]


def test_ray_s_autoscaler_can_read_it(file: Path, config: Config) -> None:
    config["metadata"]["namespace"] = "default"  # Kubernetes sets it
    read = autoscaling_config._derive_autoscaling_config_from_ray_cr(config)
    types = read["available_node_types"]
    assert types[read["head_node_type"]]["resources"]["CPU"] == 0
    citizens = [group for name, group in types.items() if name.startswith("citizen")]
    assert sum(group["min_workers"] for group in citizens) == 5
    assert all(group["resources"]["CPU"] >= 1 for group in citizens)
    for group in citizens:
        assert group["labels"] == {"ray.io/market-type": "on-demand", "pool": "island"}
    if file == IN_MEMORY:
        assert types["gpu"]["resources"]["GPU"] == 1
        assert types["spot"]["labels"] == {"ray.io/market-type": "spot"}


def test_the_package_supports_the_version_of_ray(spec: Spec) -> None:
    (wanted,) = (
        each for each in map(Requirement, requires("paxos-ray") or ()) if each.name == "ray"
    )
    assert wanted.specifier.contains(spec.ray_version)


def test_all_documents_and_cluster_yaml_have_the_same_version_of_ray(spec: Spec) -> None:
    """All mentions of the version must be changed together."""
    pages = [ROOT / "README.md", *DOCS.iterdir()]
    text = "".join(page.read_text() for page in pages if page.suffix in (".md", ".yaml"))
    images = re.findall(r"rayproject/ray:([\d.]+)", text)
    assert images
    pinned = re.findall(r"\bRAY=([\d.]+)", (ROOT / "cluster.yaml").read_text())
    assert {*images, *pinned} == {spec.ray_version}


def test_the_head_holds_no_citizens(spec: Spec) -> None:
    assert spec.head_group_spec.ray_start_params["num-cpus"] == "0"


def test_every_pod_has_the_token_and_waits_for_the_head(spec: Spec) -> None:
    assert spec.auth_options.mode == "token"
    for group in groups(spec):
        (container,) = group.template.spec.containers
        variables = {each.name: each for each in container.env}
        assert int(variables["RAY_gcs_rpc_server_reconnect_timeout_s"].value or 0) > 60
        assert not any("TOKEN" in name or "AUTH" in name for name in variables), "KubeRay's to set"


def test_no_secret_is_in_the_file(spec: Spec) -> None:
    password = spec.gcs_fault_tolerance_options.redis_password
    assert password.value is None
    assert password.value_from is not None and password.value_from.secret_key_ref is not None


def test_the_two_clusters_differ_only_in_their_workers() -> None:
    in_memory, stored = find(IN_MEMORY, "RayCluster"), find(STORED, "RayCluster")
    workers = [cluster["spec"].pop("workerGroupSpecs")[0] for cluster in (in_memory, stored)]
    assert in_memory == stored
    first, second = (group["template"]["spec"]["containers"][0] for group in workers)
    del second["volumeMounts"], second["envFrom"]
    assert first == second


def test_the_spot_and_gpu_groups_can_be_appended_to_the_stored_cluster() -> None:
    in_memory, stored = (file.read_text().partition("---\n")[0] for file in (IN_MEMORY, STORED))
    whole = yaml.safe_load(stored + in_memory[in_memory.index("    - groupName: spot") :])
    assert RayCluster.model_validate(whole).spec.worker_group_specs[-1].group_name == "gpu"


def test_each_stored_pod_has_its_own_claim_where_the_job_launches_the_island() -> None:
    (job,) = find(STORED, "Job")["spec"]["template"]["spec"]["containers"]
    options = options_of(*job["args"][1:])
    assert (options["create"], options["get_if_exists"]) == (False, True)
    claims = []
    for group in RayCluster.model_validate(find(STORED, "RayCluster")).spec.worker_group_specs:
        pod = group.template.spec
        (volume,), (mount,) = pod.volumes, pod.containers[0].volume_mounts
        assert (mount.name, mount.mount_path) == (volume.name, options["storage"])
        assert job["image"] == pod.containers[0].image
        assert group.max_replicas == 1
        claims.append(volume.persistent_volume_claim.claim_name)
    declared = [claim["metadata"]["name"] for claim in find_all(STORED, "PersistentVolumeClaim")]
    assert claims == declared
    assert len(set(claims)) == options["citizens"]


def test_stored_pods_have_the_settings_that_hosts_need_after_a_relaunch() -> None:
    spec = find(STORED, "RayCluster")["spec"]
    settings = spec["headGroupSpec"]["template"]["spec"]["containers"][0]["envFrom"]
    for group in spec["workerGroupSpecs"]:
        assert group["template"]["spec"]["containers"][0]["envFrom"] == settings


def test_the_guides_first_launch_creates_the_island() -> None:
    (command,) = re.findall(r"^(sed .*) \| ", (DOCS / "deployment.md").read_text(), re.MULTILINE)
    edited = subprocess.run(command, shell=True, cwd=ROOT, check=True, capture_output=True).stdout
    *_, job = yaml.safe_load_all(edited)
    assert options_of(*job["spec"]["template"]["spec"]["containers"][0]["args"][1:])["create"]


def test_the_budget_spares_all_citizen_pods_but_one(file: Path, spec: Spec) -> None:
    budget = PodDisruptionBudget.model_validate(find(file, "PodDisruptionBudget")).spec
    labels = budget.selector.match_labels.items()
    covered = [group for group in spec.worker_group_specs if labels <= group.labels.items()]
    assert budget.min_available == sum(group.max_replicas for group in covered) - 1


def test_the_zone_of_a_pod_becomes_the_label_that_citizens_spread_by(
    spec: Spec, monkeypatch: pytest.MonkeyPatch
) -> None:
    for group in groups(spec):
        (container,) = group.template.spec.containers
        (zone,) = (each for each in container.env if each.name == "RAY_NODE_ZONE")
        assert zone.value_from is not None and zone.value_from.field_ref is not None
        assert "topology.kubernetes.io/zone" in zone.value_from.field_ref.field_path
    monkeypatch.setenv("RAY_NODE_ZONE", "a")
    assert ResourceAndLabelSpec._get_default_labels(None)[ZONE] == "a"


def change(*path: str | int, to: object) -> Callable[[Config], None]:
    def make(config: Config) -> None:
        place: Any = config
        for key in path[:-1]:
            place = place[key]
        place[path[-1]] = to

    return make


BROKEN: dict[str, tuple[Callable[[Config], None], str]] = {
    "a field of another version": (change("spec", "headService", to={}), "headService"),
    "a mode that is none": (change("spec", "authOptions", "mode", to="on"), "mode"),
    "a number for a text": (
        change("spec", "headGroupSpec", "rayStartParams", "num-cpus", to=0),
        "num-cpus",
    ),
    "more than the most": (change("spec", "workerGroupSpecs", 0, "replicas", to=9), "between"),
    "a quantity that is none": (
        change(
            *("spec", "headGroupSpec", "template", "spec", "containers", 0),
            *("resources", "limits", "memory"),
            to="8 gigs",
        ),
        "memory",
    ),
    "no template": (lambda config: config["spec"]["headGroupSpec"].pop("template"), "template"),
}


@pytest.mark.parametrize(("breaks", "says"), BROKEN.values(), ids=BROKEN.keys())
def test_a_broken_copy_is_rejected(
    config: Config, breaks: Callable[[Config], None], says: str
) -> None:
    broken = copy.deepcopy(config)
    breaks(broken)
    with pytest.raises(ValidationError, match=says):
        RayCluster.model_validate(broken)


def test_ray_drains_a_pod_for_nearly_all_of_its_grace_period(spec: Spec) -> None:
    variable = "RAY_GRACEFUL_SHUTDOWN_DRAIN_TIMEOUT_S"
    assert hasattr(ray._private.ray_constants, variable)
    for group in spec.worker_group_specs:
        pod = group.template.spec
        variables = {each.name: each.value for each in pod.containers[0].env}
        assert 0 < pod.termination_grace_period_seconds - int(variables.get(variable) or 30) <= 10


class Server(NamedTuple):
    """A Deployment of one container, and its Service."""

    name: str
    port: int
    pod: Config
    container: Config
    variables: Config


def read_server(file: Path, spec: Spec) -> Server:
    deployment, service = yaml.safe_load_all(file.read_text())
    template = deployment["spec"]["template"]
    assert service["spec"]["selector"] == template["metadata"]["labels"]
    (container,) = template["spec"]["containers"]
    (port,) = service["spec"]["ports"]
    assert port["targetPort"] == container["ports"][0]["name"]
    fields = {key: value for key, value in container.items() if key not in ("command", "args")}
    for kind, path in {"startup": "/livez", "liveness": "/livez", "readiness": "/readyz"}.items():
        probe = fields.pop(f"{kind}Probe")
        assert probe["httpGet"] == {"path": path, "port": port["targetPort"]}
        assert probe["timeoutSeconds"] > http_middleware.TIMEOUT_S
    image = spec.head_group_spec.template.spec.containers[0].image
    assert Container.model_validate(fields).image == image
    assert container["volumeMounts"][0]["name"] == template["spec"]["volumes"][0]["name"]
    variables = {variable["name"]: variable.get("valueFrom") for variable in container["env"]}
    return Server(service["metadata"]["name"], port["port"], template["spec"], container, variables)


def options_of(name: str, *words: str) -> Config:
    program: Any = typer.main.get_command(app)
    context = program.commands[name].make_context(name, list(words), **program.context_settings)
    return dict(context.params)


def test_the_gateways_join_the_cluster(config: Config, spec: Spec) -> None:
    gateway = read_server(GATEWAY, spec)
    join, serve = gateway.container["args"][0].split("&&")
    assert f"--address={config['metadata']['name']}-head-svc:6379" in join.split()
    assert "--num-cpus=0" in join.split()
    options = options_of(*serve.split()[2:])
    assert options["port"] == gateway.container["ports"][0]["containerPort"]
    assert str(options["certificate"].parent) == gateway.container["volumeMounts"][0]["mountPath"]
    token = gateway.variables["RAY_AUTH_TOKEN"]
    assert token["secretKeyRef"]["name"] == spec.auth_options.secret_name
    assert "RAY_gcs_rpc_server_reconnect_timeout_s" in gateway.variables


def test_rays_workers_on_a_gateways_pod_do_not_inherit_its_secret(tmp_path: Path) -> None:
    """Ray's workers inherit the environment of `ray start`."""
    for program in ("ray", "paxos-ray"):
        (tmp_path / program).write_text(f'#!/bin/sh\necho "{program}:$PAXOS_RAY_SECRET"\n')
        (tmp_path / program).chmod(0o755)
    (container,) = find(GATEWAY, "Deployment")["spec"]["template"]["spec"]["containers"]
    variables = {"PATH": f"{tmp_path}{os.pathsep}{os.defpath}", "PAXOS_RAY_SECRET": "hidden"}
    command = [*container["command"], *container["args"]]
    ran = subprocess.run(command, env=variables, check=True, capture_output=True, text=True)
    assert ran.stdout.split() == ["ray:", "paxos-ray:hidden"]


def test_the_web_servers_use_the_gateways(spec: Spec) -> None:
    web = read_server(WEB, spec)
    gateway = read_server(GATEWAY, spec)
    options = options_of(*web.container["command"][1:], *web.container["args"])
    assert options["storage"] is None
    assert options["port"] == web.container["ports"][0]["containerPort"]
    address = parse_gateway(options["address"])
    assert address.endpoints == ((gateway.name, gateway.port),)
    authority = web.pod["volumes"][0]["secret"]
    assert authority["secretName"] == gateway.pod["volumes"][0]["secret"]["secretName"]
    (file,) = authority["items"]  # not the private key
    assert address.authority == f"{web.container['volumeMounts'][0]['mountPath']}/{file['path']}"
    assert web.variables.keys() == {TOKEN, "PAXOS_RAY_SECRET"}
    assert web.variables["PAXOS_RAY_SECRET"] == gateway.variables["PAXOS_RAY_SECRET"]


def test_the_gateway_in_cluster_yaml_has_valid_options() -> None:
    head, mark, lines = (ROOT / "cluster.yaml").read_text().partition("  # - sudo")
    config = yaml.safe_load(head + (mark + lines).replace("# ", ""))
    words = config["worker_start_ray_commands"][-1].split()
    assert options_of(*words[words.index("gateway") :])["certificate"].name == "gateway.pem"


def test_the_image_has_the_clusters_ray_and_the_extras(spec: Spec) -> None:
    text = (DOCS / "kuberay.Dockerfile").read_text()
    assert f"FROM rayproject/ray:{spec.ray_version}-" in text
    assert "[http,archive" in text
    sources = " ".join(re.findall(r"^COPY --chown=ray (.*) \S+$", text, re.MULTILINE)).split()
    assert {(ROOT / source).exists() for source in sources} == {True}
