"""The `gateway` command's options, and other commands with a gateway's address."""

import json
import os
import re
import subprocess

import httpx
import pytest

from paxos_ray.cli.exit_codes import Exit
from tests.shown import not_printed, programs
from tests.support.gateways import SECRET
from tests.support.guide_project import reserved_port
from tests.support.soon import SOON_S

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("options", "secret", "text"),
    [
        ("", "", "needs a secret, even on loopback"),
        ("", "short", "at least 16 bytes"),
        ("--host 192.0.2.1", SECRET, "needs --certificate"),
        ("--certificate missing.pem", SECRET, "missing.pem cannot be used"),
        ("--certificate missing.pem --no-tls", SECRET, "either --certificate or --no-tls"),
    ],
)
def test_an_unsafe_gateway_does_not_start(gateways, options, secret, text):
    process = gateways.command("--port=0", "--address=.", *options.split(), secret=secret)
    assert process.wait(SOON_S) in (Exit.USAGE, Exit.REFUSED)
    assert text in re.sub(r"\s+", " ", gateways.output)


def start(served, line, address=None):
    (served.folder / "secret").write_text(f"{SECRET}\n")
    words = "--secret-file", "secret", *line.split(), "--address", address or served.gateway.url
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    return served.start("-m", "paxos_ray.cli", *words, **pipes)


def run(served, line, address=None):
    process = start(served, line, address)
    output, errors = process.communicate(timeout=SOON_S)
    return process.returncode, output if process.returncode == 0 else re.sub(r"\s+", " ", errors)


def test_commands_that_a_client_can_perform(served):
    assert run(served, "counter increment shop sold") == (0, "1\n")
    assert run(served, "actors call shop orders ann add") == (0, "1\n")
    assert json.loads(run(served, "status shop --json")[1])["health"] == "healthy"


@pytest.mark.parametrize("line", ["scale shop 3", "shutdown shop --yes", "deploy shop a b:C"])
def test_other_commands_are_rejected(served, line):
    code, errors = run(served, line)
    assert code == Exit.REFUSED
    assert "does not work through a gateway" in errors


def test_a_command_does_not_wait_for_a_missing_gateway(served):
    with reserved_port() as port:
        code, errors = run(served, "counter value shop sold", f"paxos-ray://127.0.0.1:{port}")
    assert code == Exit.NO_CLUSTER
    assert "nothing listens on that port" in errors


def test_the_live_page(served):
    page = start(served, "ui shop --port 0")
    url = page.stdout.readline().strip()
    with httpx.Client(timeout=SOON_S, trust_env=False, follow_redirects=True) as browser:
        assert browser.get(url).status_code == 200
    assert run(served, "ui")[0] == Exit.USAGE


def test_the_guides_example(served):
    (program,) = programs("docs/gateway.md")
    variables = os.environ | {"SHOP_ADDRESS": served.gateway.url, "PAXOS_RAY_SECRET": SECRET}
    program = program.replace('"sold"', '"sold in the guide"')
    process = served.start("-c", program, env=variables, stdout=subprocess.PIPE, text=True)
    assert not_printed(program, process.communicate(timeout=SOON_S)[0]) == []
