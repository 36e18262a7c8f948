"""The conversation of the guide, and a long one."""

from unittest import mock

import pytest

import paxos_ray
from paxos_ray import testing
from tests.agents.application import release
from tests.shown import not_printed, programs
from tests.support.soon import SOON_S

LONG_CHAT = """
    class Chat:
        def __init__(self):
            self.history = paxos_ray.DurableList()

        @paxos_ray.workflow
        async def ask(self, prompt, remembers):
            history = self.history.copy() if remembers else []
            result = await agent.run(prompt, message_history=history)
            self.history.extend(result.new_messages())
"""


@pytest.fixture
def guide(island, project, capsys):
    """The names that the guide's programs define, after they have run."""
    shown = programs("docs/agents.md")
    parts = [program for program in shown if program.startswith("# desk/chat.py")]
    project.write({"desk/chat.py": "\n".join(parts)})
    names = {"island": island, "paxos_ray": paxos_ray}
    for program in shown:
        if program not in parts:
            exec(program, names)
            assert not_printed(program, capsys.readouterr().out) == []
    return names


def test_the_programs_of_the_guide(guide):
    assert guide["chats"]["bob"].ask("draw") == "Done: a picture of rope"


def test_the_test_of_the_guide(guide, island, monkeypatch):
    guide["test_tracking"](island, monkeypatch)


@pytest.mark.slow
def test_the_last_of_500_turns_stores_as_much_as_the_tenth(project, provider):
    """To save time, only the measured turns send the history to the model."""
    prompt = "x" * 2_500
    module = release(project, LONG_CHAT, options="stream=False")
    written = {}
    with testing.island(replay=False) as island:
        chats = island.actors("chats", module.Chat, source=True, hosts=1)
        for turn in range(1, 501):
            with mock.patch.object(island._server, "append", wraps=island._server.append) as log:
                chats["ann"].ask(prompt, remembers=turn in (10, 500), timeout_s=SOON_S)
            written[turn] = sum(len(call.args[0]) for call in log.call_args_list)
    assert len(str(provider.requests[-1])) > 1 << 20
    assert len(prompt) < written[500] < 1.2 * written[10]
