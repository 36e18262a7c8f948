"""Commands explain mistakes in secrets, locales and addresses."""

import os
import subprocess
import sys

import pytest

import paxos_ray
from paxos_ray.cli import cluster

pytestmark = pytest.mark.slow

SECRET = "correct horse battery staple"


def test_whitespace_around_a_secret_is_pointed_out(program, tmp_path, monkeypatch):
    folder = str(tmp_path / "data")
    paxos_ray.embed("shop", storage=folder, secret=SECRET).shutdown()
    command = "objects", "shop", "--address", folder
    file = tmp_path / "secret"
    for content, has_hint in (f"{SECRET} \n", True), (f"{SECRET}!\n", False):
        file.write_text(content)
        ran = program("--secret-file", str(file), *command)
        assert ran.code == 4 and SECRET not in ran.err
        assert ("The secret file starts or ends with whitespace" in ran.err) == has_hint
    monkeypatch.setenv("PAXOS_RAY_SECRET", f"{SECRET}\n")
    assert "PAXOS_RAY_SECRET starts or ends with whitespace" in program(*command).err


def run_in_ascii_locale(code, **variables):
    if sys.platform == "darwin":
        pytest.skip("macOS always uses UTF-8")
    environment = {**os.environ, "LC_ALL": "C", "PYTHONUTF8": "0", **variables}
    command = [sys.executable, "-c", code]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def test_an_accent_in_an_env_file_needs_a_utf8_locale(tmp_path):
    file = tmp_path / ".env"
    file.write_bytes("# café\nCITY=Orléans\n".encode())
    code = (
        f"import paxos_ray.durable.deploy.env_files as e; e.read_variables([{str(file)!r}], {{}})"
    )
    error = run_in_ascii_locale(code).stderr
    assert "InvalidArgument: line 2 of the env file" in error and "PYTHONUTF8=1" in error
    assert "Orl" not in error
    assert run_in_ascii_locale(code, PYTHONUTF8="1").returncode == 0


def test_an_accent_in_the_secret_works_in_any_locale():
    code = "from paxos_ray.wire.signing import credentials_of as of\n"
    code += r"assert of('shop', None) == of('shop', '\xe9' * 16)"
    assert run_in_ascii_locale(code, PAXOS_RAY_SECRET="é" * 16).stderr == ""


@pytest.mark.parametrize(
    "command", ["launch shop", "http shop orders shop:Order --method place --port 0"]
)
@pytest.mark.parametrize("address", ["", "--address auto", "--address local"])
def test_starting_a_cluster_despite_auto_warns(program, monkeypatch, command, address):
    def start_cluster():
        raise paxos_ray.NoCluster("not in this test")

    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    monkeypatch.setattr(cluster, "local_clusters", dict)
    monkeypatch.setattr(cluster, "embedded", start_cluster)
    ran = program(*command.split(), *address.split())
    assert "not in this test" in ran.err
    assert ("found no running Ray cluster" in ran.err) == ("auto" in address)
