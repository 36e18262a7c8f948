"""Queries that cannot store the migration of their actor."""

import pytest

from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.support.soon import SOON_S

pytestmark = ignores_unheard_errors

SOURCE = """
import uuid

class Chat:
    def __init__(self):
        self.turns = 0
        self.lines = DurableList(["hello"])
        context().after(60_000, self.remind, name="reminder")

    def remind(self, text="reminded"):
        note(text)

    def touch(self):
        return self.id

    @paxos_ray.query
    def read(self):
        return getattr(self, "id", {release}), self.turns, list(self.lines)

    @paxos_ray.query(waits=False)
    def peek(self):
        return self.id

    @workflow(pinned=True)
    async def reply(self):
        exec(await go())

async def identify(chat):
    {migration}
"""

NEW_ID = "chat.id = uuid.uuid4().hex"
RANDOM = {
    "attribute": NEW_ID,
    "time": "chat.id = context().now",
    "item": "chat.lines[0] += uuid.uuid4().hex",
    "new collection": "chat.lines = DurableList([uuid.uuid4().hex])",
}


@pytest.fixture
def release(island, program):
    """Deploy a migration alongside a pinned run, and return the actor and the run."""

    def release(migration):
        old = program(SOURCE.format(release=1, migration="pass"))
        run = island.actors("chats", old.Chat, hosts=1)["ann"].reply.start()
        reaches(run, "waiting")
        new = program(SOURCE.format(release=2, migration=migration))
        return island.actors("chats", new.Chat, migrate=new.identify)["ann"], run

    return release


def end(run, statement="pass"):
    run.signal("go", statement)
    run.result(SOON_S)


def warnings_in(caplog):
    return [each.message for each in caplog.records if "different results" in each.message]


@pytest.mark.parametrize("has_failed", [False, True])
@pytest.mark.parametrize("kind", RANDOM)
def test_queries_agree_and_the_host_warns(island, release, caplog, kind, has_failed):
    chat, run = release(RANDOM[kind])
    if has_failed:
        run.signal("go", "1 / 0")
        reaches(run, "failed")
    answers = [each.result(SOON_S) for each in [chat.read.remote() for _ in range(3)]]
    island.advance(1_000)
    assert answers == 3 * [chat.read()]
    assert answers[0] != (2, 0, ["hello"])
    (warning,) = warnings_in(caplog)
    assert "identify" in warning


@pytest.mark.parametrize(
    "migration",
    [
        "chat.id = uuid.uuid5(uuid.NAMESPACE_OID, context().key)",
        "chat.id = {ValueError(n) for n in range(30)}",
        "chat.lines.append({ValueError(n) for n in range(30)})",
    ],
)
def test_a_deterministic_migration_causes_no_warning(release, caplog, migration):
    chat, _ = release(migration)
    chat.read()
    assert not warnings_in(caplog)


def test_a_migration_that_is_stored_immediately_runs_once(release, caplog):
    chat, run = release(f"{NEW_ID}; note('migrated')")
    end(run)
    chat.read()
    assert (outside.notes, warnings_in(caplog)) == ([("migrated",)], [])


def test_the_id_that_queries_have_seen_is_stored(island, release):
    chat, run = release(NEW_ID)
    id, *_ = chat.read()
    end(run)
    assert chat.peek() == chat.touch() == id
    island.kill_hosts()
    assert chat.peek() == id


@pytest.mark.parametrize(
    ("change", "expected"),
    [("self.turns += 1", (1, "hello")), ("self.lines[0] = 'bye'", (0, "bye"))],
)
def test_the_changes_of_the_run_are_migrated(release, change, expected):
    chat, run = release("chat.id = chat.turns, chat.lines[0]")
    assert chat.peek() == (0, "hello")
    end(run, change)
    assert chat.touch() == expected


@pytest.mark.parametrize(
    ("effect", "notes"),
    [
        ("context().cancel('reminder')", []),
        ("context().after(5, 'remind', 'new', name='reminder')", ["new"]),
        ("context().actors['ann'].remind.send('sent')", ["sent", "reminded"]),
    ],
)
def test_the_effects_of_a_migration_happen_once(island, release, effect, notes):
    chat, run = release(f"{NEW_ID}; {effect}")
    chat.read()
    end(run)
    chat.touch()
    island.advance(120_000)
    assert [text for (text,) in outside.notes] == notes


@pytest.mark.parametrize("has_failed", [False, True])
def test_the_items_of_a_migration_are_stored_once(island, release, has_failed):
    chat, run = release("chat.id = 7; chat.lines.append('migrated')")
    chat.read()
    run.signal("go", "1 / 0" if has_failed else "pass")
    island.advance(0)
    chat.read()
    chat.touch()
    island.kill_hosts()
    assert chat.read() == (7, 0, ["hello", "migrated"])


def test_queries_agree_on_a_full_island(island, release):
    chat, run = release(NEW_ID)
    end(run)
    island.map("ballast").put("large", bytes(2 << 20))
    island.set_quota(1 << 20)
    island.advance(2_000)
    assert chat.read() == chat.read()
