"""A deployment does not store pydantic secrets."""

import pytest
from pydantic import SecretStr

import paxos_ray
from paxos_ray import InvalidArguments, InvalidClass
from paxos_ray.durable.deploy import code_choice, stored_secrets

HEAD = """
import types, pydantic
from pydantic import Secret, SecretBytes, SecretStr

class Settings(pydantic.BaseModel):
    model: str = "small"
    token: SecretStr = SecretStr("")
    keys: list[SecretStr]

settings = Settings(keys=["hunter" + str(2)])

def migrate(shop):
    shop.model = settings.model

class Shop:
    def __init__(self, *args, **kwargs):
        pass

    def ping(self):
        pass
"""


ASK = "    def ask(self): return settings.keys[0].get_secret_value()\n"

PLACES = [
    (ASK, "global `settings`"),
    ("    key = types.SimpleNamespace(deep={1: SecretBytes(b'hunter2')})", "`Shop.key`"),
    ("    def ask(self, key=Secret[str]('hunter' + str(2))): pass", "`key` of `Shop.ask`"),
    ("class Other:\n    def ask(self): return settings.model", "global `settings`"),
    ("class Other(Settings):\n    key: SecretStr = SecretStr('hunter2')", "class `Other`"),
    (
        "    def ask(self): return config.size\n"
        "config = types.ModuleType('shop_config')\nconfig.unused = settings",
        "global `unused` of module `shop_config`",
    ),
]
CLIENT = "    def wait(self): return lock.locked()\nimport threading\nlock = threading.Lock()\n"


@pytest.fixture
def embed(tmp_path):
    made = []

    def embed():
        for earlier in made:
            earlier.shutdown()
        made.append(paxos_ray.embed("shop", storage=tmp_path / "state", storage_sync=False))
        return made[-1]

    yield embed
    for island in made:
        island.shutdown()


def is_stored(tmp_path):
    files = [path for path in tmp_path.glob("state/**/*") if path.is_file()]
    return any(b"hunter2" in path.read_bytes() for path in files)


def deploy_unchecked(island, cls, **options):
    """Deploy as release 0.18 did."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(stored_secrets, "is_secret", lambda _: False)
        return island.actors("shops", cls, hosts=1, **options)


@pytest.mark.parametrize(("rest", "name"), PLACES)
def test_a_secret_is_rejected_if_hosts_run_a_copy(island, program, rest, name):
    with pytest.raises(InvalidClass, match="source=True") as raised:
        island.actors("shops", program(HEAD + rest).Shop, hosts=1)
    assert name in str(raised.value)
    assert "hunter2" not in str(raised.value)
    assert not island.objects()


@pytest.mark.parametrize("rest", [*(rest for rest, _ in PLACES), ASK + CLIENT])
def test_an_embedded_island_omits_a_secret(embed, program, tmp_path, rest):
    shops = embed().actors("shops", program(HEAD + rest).Shop)
    shops["a"].ping()
    assert not is_stored(tmp_path)


@pytest.mark.parametrize("client", ["", CLIENT], ids=["alone", "with a client"])
def test_a_copy_of_an_omitted_secret_is_rejected(embed, program, tmp_path, client):
    head = HEAD.replace("str(2)", "str(2) * 9")
    rest = f"    def send(self): return settings.model, HEADERS\n{client}"
    built = "HEADERS = {'Authorization': 'Bearer ' + settings.keys[0].get_secret_value()}"
    with pytest.raises(InvalidClass, match="get_secret_value"):
        embed().actors("shops", program(head + rest + built).Shop)
    shops = embed().actors("shops", program(head + rest + "HEADERS = {'Accept': '*/*'}").Shop)
    assert shops["a"].send() == ("small", {"Accept": "*/*"})
    assert not is_stored(tmp_path)


def test_a_pinned_run_uses_the_current_secret(embed, program, tmp_path):
    rest = """
    @paxos_ray.workflow(pinned=True)
    async def sell(self):
        await paxos_ray.context().receive("go")
        return await paxos_ray.step(key_length), "first"

def key_length():
    return len(settings.keys[0].get_secret_value())

import paxos_ray
"""
    shops = embed().actors("shops", program(HEAD + rest).Shop)
    shops["a"].sell.options(run_id="1").start()
    shops["b"].ping()
    edited = (HEAD + rest).replace("first", "second").replace("str(2)", "str(222)")
    run = embed().actors("shops", program(edited).Shop).run("a", "1")
    run.signal("go")
    assert run.result(60) == (9, "first")
    assert not is_stored(tmp_path)


def test_a_secret_that_a_pinned_run_could_not_find_again_is_rejected(embed, program):
    rest = """
    key = SecretStr("hunter2")

    @paxos_ray.workflow(pinned=True)
    async def sell(self):
        pass

import paxos_ray
"""
    island = embed()
    with pytest.raises(InvalidClass, match=r"`Shop\.key`"):
        island.actors("shops", program(HEAD + rest).Shop)
    assert not island.objects()


@pytest.mark.parametrize("rest", [ASK, ASK + CLIENT], ids=["alone", "with a client"])
def test_an_embedded_island_keeps_the_code_that_it_has(embed, program, tmp_path, rest):
    deploy_unchecked(embed(), program(HEAD + rest).Shop)
    assert is_stored(tmp_path)
    shops = embed().actors("shops", program(HEAD + rest).Shop)
    assert (shops["a"].ask(), shops.status().version) == ("hunter2", 1)


def test_only_deployed_code_may_have_a_secret(island, program, monkeypatch):
    deploy_unchecked(island, program(HEAD + ASK).Shop)
    assert island.actors("shops", program(HEAD + ASK).Shop).status().version == 1
    with pytest.raises(InvalidClass, match="global `settings`"):
        island.actors("shops", program(HEAD + ASK + "    size = 1").Shop)
    assert island.actors("shops", program(HEAD).Shop).status().version == 2
    island.actors("shops", program(HEAD + ASK).Shop, downgrade=True)

    # Fingerprints from another Python cannot be compared, so only the secret must be known.
    monkeypatch.setattr(code_choice, "PYTHON", "3.99")
    assert island.actors("shops", program(HEAD + ASK + "    size = 1").Shop)["a"].ask()
    with pytest.raises(InvalidClass, match="global `settings`"):
        island.actors("shops", program(HEAD.replace("str(2)", "str(3)") + ASK).Shop)


def test_a_new_class_next_to_deployed_code_cannot_add_a_secret(island, program):
    island.actors("shops", program(HEAD).Shop, hosts=1)
    with pytest.raises(InvalidClass, match="global `settings`"):
        island.actors("shops", program(HEAD + "class Other:\n" + ASK).Shop)


def test_a_method_can_read_a_secret(island, program):
    rest = "    def ask(self): return Settings(keys=[str(5)]).keys[0].get_secret_value()"
    assert island.actors("shops", program(HEAD + rest).Shop, hosts=1)["a"].ask() == "5"


def test_a_new_migration_cannot_have_a_secret(island, program):
    module = program(HEAD)
    island.actors("shops", module.Shop, hosts=1)
    with pytest.raises(InvalidClass, match="global `settings`"):
        island.actors("shops", module.Shop, migrate=module.migrate)
    deploy_unchecked(island, module.Shop, migrate=module.migrate)
    assert island.actors("shops", module.Shop, migrate=module.migrate).status().version == 2


def test_new_arguments_cannot_have_a_secret(island, program):
    module = program(HEAD)
    with pytest.raises(InvalidArguments, match=r"`args\[1\]`"):
        island.actors("shops", module.Shop, args=[1, module.settings])
    kwargs = {"key": SecretStr("hunter2")}
    with pytest.raises(InvalidArguments, match=r"`kwargs\['key'\]`"):
        island.actors("shops", module.Shop, kwargs=kwargs)
    deploy_unchecked(island, module.Shop, kwargs=kwargs)
    assert island.actors("shops", module.Shop, kwargs=kwargs).status().version == 1
