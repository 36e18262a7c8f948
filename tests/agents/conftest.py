"""These tests need Pydantic AI with its extras `openai` and `mcp`, and the server of FastMCP.
Without the library they are not collected. The gate's step `agent` runs them."""

import os
from importlib.util import find_spec

import pytest

from paxos_ray import testing
from tests.agents.application import release
from tests.agents.provider import Provider
from tests.durable import outside
from tests.durable.source.projects import project  # noqa: F401 - a fixture

if find_spec("pydantic_ai") is None:
    collect_ignore_glob = ["test_*.py"]

# The libraries must not contact their makers. Prices are updated only if a program asks for it.
os.environ.update(
    PYDANTIC_AI_NO_BANNER="1",
    PYDANTIC_AI_NO_VERSION_CHECK="1",
    FASTMCP_CHECK_FOR_UPDATES="off",
    FASTMCP_TELEMETRY_MODE="off",
    PYDANTIC_AI_REQUIRE_CONFORMANCE_EXTRAS="1",
)


@pytest.fixture(autouse=True)
def provider(monkeypatch):
    """Each test has it, so that none can reach a real provider."""
    with Provider() as provider:
        for name, value in provider.variables.items():
            monkeypatch.setenv(name, value)
        yield provider


@pytest.fixture
def island():
    with testing.island() as island:
        yield island
    outside.end_test()


@pytest.fixture
def deploy(island, project):  # noqa: F811
    def deploy(*args, limits=None, **parts):
        module = release(project, *args, **parts)
        return island.actors("chats", module.Chat, source=True, hosts=1, limits=limits)

    return deploy
