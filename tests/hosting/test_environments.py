"""Hosts run as a Ray actor of the job that has deployed them would."""

import asyncio
import json
import os
import signal
import subprocess
import sys
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import ray
from ray.exceptions import RuntimeEnvSetupError

import paxos_ray
from paxos_ray import Actors, InvalidArgument, InvalidClass, Island
from paxos_ray.coordinator.maintenance.host_environments import HostEnvironments
from paxos_ray.durable.deploy.environment import portable_options
from paxos_ray.hosting import step_actor
from paxos_ray.transport import environments
from paxos_ray.transport.ray_calls import find_named, names
from paxos_ray.wire.environments import Environment
from paxos_ray.wire.settings import COORDINATOR, STARTER
from tests.support.crash import crash
from tests.support.soon import SOON_S, await_status, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk", "ignore::paxos_ray.FewCitizens"),
]

PROGRAM = Path(__file__).with_name("job.py")
SECRET = "sixteen bytes or more"


class Job:
    """A running `job.py`. `warnings` are those that it has logged for the last expression."""

    def __init__(self, process: subprocess.Popen[str], answers: Any) -> None:
        self._process, self._answers = process, answers
        self.warnings: list[str] = []

    def ask(self, expression: str) -> Any:
        print(expression, file=self._process.stdin, flush=True)
        answer = json.loads(self._answers.readline())
        self.warnings = answer["warnings"]
        return answer["value"]

    def deploy(self, island: str, options: str = "") -> None:
        attached = f"paxos_ray.attach({island!r}, secret={SECRET!r})"
        self.ask(f"{attached}.actors('probes', probe_class(), hosts=1, {options})")


@contextmanager
def job(cluster: str, namespace: str | None = None, **runtime_env: Any) -> Iterator[Job]:
    options = json.dumps({"address": cluster, "namespace": namespace, "runtime_env": runtime_env})
    reads, writes = os.pipe()
    command = [sys.executable, str(PROGRAM), options, str(writes)]
    with (
        os.fdopen(reads) as answers,
        subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            pass_fds=[writes],
            text=True,
            # By default Ray keeps uploaded files for ten minutes, even if nobody has them.
            env={**os.environ, "RAY_RUNTIME_ENV_TEMPORARY_REFERENCE_EXPIRATION_S": "0"},
        ) as process,
    ):
        os.close(writes)
        yield Job(process, answers)


def folder(path: Path, name: str, text: str) -> str:
    path.mkdir()
    (path / name).write_text(text)
    return str(path)


def replace_host(probes: Actors) -> None:
    (host,) = probes.status().hosts
    os.kill(host.pid, signal.SIGKILL)
    until(lambda: (status := probes.status()).settled and status.hosts[0].id != host.id)


def starters(island: str) -> list[str]:
    return [name for name in names(island) if name.startswith(STARTER)]


def test_hosts_keep_the_environment_of_the_deploying_job(
    cluster: str, name: str, tmp_path: Path
) -> None:
    with job(
        cluster,
        env_vars={"DATABASE": "staging", "REGION": "north"},
        working_dir=folder(tmp_path / "first", "prices", "old"),
        py_modules=[folder(tmp_path / "shipped", "__init__.py", "CONSTANT = 1")],
    ) as launcher:
        launcher.ask(f"paxos_ray.launch({name!r}, 1, secret={SECRET!r})")
        with job(
            cluster,
            namespace=name,
            env_vars={"DATABASE": "production"},
            working_dir=folder(tmp_path / "second", "prices", "new"),
            py_modules=[folder(tmp_path / "taxes", "__init__.py", "CONSTANT = 2")],
        ) as deployer:
            deployer.ask("str(Greeter.options(name='greeter', lifetime='detached').remote())")
            deployer.deploy(name)
            assert deployer.warnings == []
            job_id = deployer.ask("ray.get_runtime_context().get_job_id()")
            deployer.deploy(name)
            assert deployer.warnings == []
        island = paxos_ray.attach(name, secret=SECRET)
        probes = island.actors("probes")
        probe = probes[0]

        os.kill(island.status().coordinator_pid, signal.SIGKILL)
        ray.kill(find_named(starters(name)[0], name), no_restart=False)
        replace_host(probes)
        assert [probe.variable("DATABASE"), probe.variable("REGION")] == ["production", "north"]
        assert probe.file("prices") == "new"
        assert [probe.constant("shipped"), probe.constant("taxes")] == [1, 2]
        assert probe.greeting() == "hello"
        assert probe.job() == job_id, "Ray sends its output to that job"
        ray.kill(ray.get_actor("greeter", name))

        launcher.deploy(name, "attempts=3")
        (warning,) = launcher.warnings
        assert "in the variable DATABASE, py_modules, working_dir, the namespace. " in warning
        assert probe.variable("DATABASE") == "production"

        (former,) = starters(name)
        launcher.deploy(name, "adopt_environment=True")
        assert (probe.variable("DATABASE"), probe.file("prices")) == ("staging", "old")
        version = probes.status().version
        launcher.deploy(name, "adopt_environment=True")
        assert (launcher.warnings, probes.status().version) == ([], version)
    until(lambda: former not in starters(name))
    island.retire("probes")
    until(lambda: not starters(name))
    island.shutdown()


def test_a_restart_loses_the_values_and_says_so(cluster: str, name: str, tmp_path: Path) -> None:
    options = {"storage": tmp_path / "files", "secret": SECRET}
    island = paxos_ray.launch(name, 1, **options)
    value = uuid.uuid4().hex
    stored = "ray_options={'runtime_env': {'env_vars': {'FLAVOUR': 'salt'}}}"
    with job(cluster, env_vars={"PASSWORD": value}) as deployer:
        deployer.deploy(name, stored)
        assert island.actors("probes")[0].variable("FLAVOUR") == "salt"
        deployment = island._client.read(("probes", "actors.deployment", ([],))).result(SOON_S)
        assert deployment["environment"][1:] == (
            ["the variable FLAVOUR", "the variable PASSWORD"],
            ["the variable PASSWORD"],
        )
        crash(name)
        files = b"".join(p.read_bytes() for p in tmp_path.rglob("*") if p.is_file())
        assert b"PASSWORD" in files and value.encode() not in files

        island = paxos_ray.launch(name, 1, **options)
        probe = island.actors("probes")[0]
        assert [probe.variable("FLAVOUR"), probe.variable("PASSWORD")] == ["salt", None]
        lost = "lost the environment of the job that deployed it, including the variable PASSWORD. "
        await_status(island, lambda status: any(lost in alarm for alarm in status.alarms))
        deployer.deploy(name, stored)
        assert [lost in warning for warning in deployer.warnings] == [True]

        deployer.deploy(name, "adopt_environment=True")
        assert [probe.variable("FLAVOUR"), probe.variable("PASSWORD")] == ["salt", value]
        await_status(island, lambda status: not status.alarms)
    for actor in sorted(names(name), key=lambda actor: actor != COORDINATOR):
        if not actor.startswith(STARTER):
            ray.kill(find_named(actor, name))
    until(lambda: not starters(name), lambda: "a starter does not outlive its island")
    crash(name)


def reader_class() -> type:
    class Reader:
        def file(self, name):
            return Path(name).read_text()

        def constant(self, module):
            return __import__(module).CONSTANT

    return Reader


@pytest.fixture
def island(name: str, tmp_path: Path) -> Island:
    return paxos_ray.launch(name, 1, storage=tmp_path / "files")


def test_local_files_of_ray_options_are_uploaded(island: Island, tmp_path: Path) -> None:
    runtime_env = {
        "working_dir": folder(tmp_path / "data", "prices", "old"),
        "py_modules": [folder(tmp_path / "rates", "__init__.py", "CONSTANT = 3")],
    }

    def deploy(island: Island) -> Actors:
        options = {"runtime_env": runtime_env}
        return island.actors("readers", reader_class(), hosts=1, ray_options=options)

    readers = deploy(island)
    assert (readers[0].file("prices"), readers[0].constant("rates")) == ("old", 3)
    assert deploy(island).status().version == 1
    (tmp_path / "data" / "prices").write_text("new")
    assert deploy(island)[0].file("prices") == "new"

    island.shutdown()
    island = paxos_ray.launch(island.name, 1, storage=tmp_path / "files")
    assert deploy(island)[0].file("prices") == "new"
    assert starters(island.name), "it keeps the files on the cluster again"


def test_requirements_are_read_where_they_are_deployed(
    island: Island, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing is installed here: for that, Ray would copy the whole virtual environment."""

    def portable(**runtime_env: Any) -> Any:
        return portable_options(island._client, {"runtime_env": runtime_env})["runtime_env"]

    monkeypatch.chdir(tmp_path)
    options = {"runtime_env": {"pip": "requirements.txt"}}
    with pytest.raises(InvalidArgument, match=r"requirements\.txt is not a valid file"):
        island.actors("readers", reader_class(), ray_options=options)
    Path("requirements.txt").write_text("rounding==1\n")
    Path("conda.yml").write_text("dependencies: [rounding]\n")
    for installer in ("pip", "uv"):
        assert portable(**{installer: "requirements.txt"})[installer]["packages"] == ["rounding==1"]
    assert portable(conda="conda.yml") == {"conda": {"dependencies": ["rounding"]}}
    for stored in ({"pip": ["a"]}, {"conda": "base"}, {"working_dir": "s3://bucket/code.zip"}):
        assert portable(**stored) == stored, "so the options that 0.7 has stored are not new"


def test_an_error_for_the_log_has_no_values(cluster: str) -> None:
    environments = HostEnvironments(None)
    environments.launcher = Environment("01", "", {"env_vars": {"TOKEN": "hunter2", "N": "1"}})
    error = RuntimeEnvSetupError("Traceback\n  ERROR: HTTP 401 for /a.whl?key=hunter2\n  [notice]")
    assert environments.explain("readers", error) is None, "an earlier coordinator knew the values"
    environments._variables["readers"] = {}
    assert environments.explain("readers", error) == (
        "its runtime_env cannot be set up: ERROR: HTTP 401 for /a.whl?key=$TOKEN"
    )


def test_a_runtime_env_that_fails_is_reported(island: Island) -> None:
    readers = island.actors("readers", reader_class(), hosts=1)
    assert not starters(island.name), "the launcher has no environment to keep"
    for runtime_env in ({"working_dir": "file:///nowhere/code.zip"}, {"conda": "no-such-name"}):
        with pytest.raises(
            InvalidClass, match=r"cannot start.*runtime_env.*previous version keeps"
        ):
            island.actors("readers", reader_class(), ray_options={"runtime_env": runtime_env})
    assert readers[0].file(__file__)


def test_local_files_are_rejected_over_ray_client(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(environments, "ray_client_id", lambda: "a client")
    monkeypatch.setattr(environments, "call_ray", lambda function, *arguments: function(*arguments))
    portable = environments.RayEnvironments("shop", None, None, None).portable
    assert portable({"working_dir": "s3://code/shop.zip"}) == {"working_dir": "s3://code/shop.zip"}
    with pytest.raises(paxos_ray.InvalidArgument, match="Ray Client"):
        portable({"py_modules": ["."]})


def test_a_detached_step_gets_the_variables_of_its_host(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its node may be missing one that the host has from its own."""
    created = []
    monkeypatch.setattr(step_actor, "call_ray", lambda *arguments: created.append(arguments[2]))
    credentials = SimpleNamespace(root="root")
    processes = step_actor.RayStepProcesses("shop", credentials, 0, {"KEY": "live", "MODE": "a"})
    options = {"runtime_env": {"env_vars": {"MODE": "b"}}}
    job = SimpleNamespace(name=SimpleNamespace(tag="step"))
    asyncio.run(processes.named("step").start(options, job))
    assert created[0]["runtime_env"] == {"env_vars": {"KEY": "live", "MODE": "b"}}
