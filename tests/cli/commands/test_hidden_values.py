"""Reports of stored values mask secrets, and fields with `repr=False`."""

import pickle
from dataclasses import dataclass, field, make_dataclass

import attrs
import pydantic
import pytest
from pydantic import Secret, SecretBytes, SecretStr

from paxos_ray import DurableList, context, step, workflow
from paxos_ray.cli.ui.texts import literal
from paxos_ray.durable.data.deployment_fields import LayoutChange
from paxos_ray.durable.inspection import load_without_code
from paxos_ray.machines.user_code.by_value import pack, resolve
from tests.support.soon import SOON_S, until

TOKEN = "sk-0123456789"


@dataclass(frozen=True, slots=True)
class Login:
    user: str
    token: str = field(repr=False)


@attrs.define
class Card:
    user: str
    token: str = attrs.field(repr=False)


class Settings(pydantic.BaseModel):
    user: str
    token: str = pydantic.Field(repr=False)
    keys: dict[str, list[SecretStr]]
    pin: Secret[str]


class Password(SecretStr):
    pass


def secrets(token):
    settings = Settings(user="ann", token=token, keys={"a": [token]}, pin=token)
    bare = SecretStr(token), SecretBytes(token.encode()), Secret[str](token), Password(token)
    return [Login("ann", token), Card("ann", token), settings, bare]


@dataclass
class Vault:
    token: str = field(default="", repr=False)
    items: DurableList = field(default_factory=DurableList, repr=False)

    def refuse(self, value):
        raise ValueError("no")

    @workflow
    async def keep(self, password, value):
        self.token = password.get_secret_value()
        self.made = await step(secrets, self.token)
        self.given = value
        self.items.append([secrets(self.token), await context().receive("more")])
        context().emit(value)
        return value


def test_no_command_prints_a_hidden_value(shop, program):
    undeployed = make_dataclass("Undeployed", ["user", ("token", str, field(repr=False))])
    undeployed.__module__ = __name__
    value = [secrets(TOKEN), undeployed("bob", TOKEN)]
    vaults = shop.actors("vaults", Vault, attempts=1)
    run = vaults["a"].keep.options(run_id="r").start(SecretStr(TOKEN), value)
    run.signal("more", value)
    assert run.result(SOON_S)[1].token == TOKEN
    vaults["a"].refuse.send(value)
    until(lambda: vaults.dead())
    waiting = vaults["b"].keep.start(SecretStr(TOKEN), value)
    until(lambda: waiting.status().state == "waiting")
    vaults["b"].refuse.send(value)
    for command in (
        "runs show shop vaults a r",
        "runs follow shop vaults a r",
        "actors inspect shop vaults a",
        "actors inspect shop vaults b",
        "actors items shop vaults a items",
        "messages dead shop --actors vaults",
    ):
        for options in ([], ["--json"]):
            code, out, err = program(*command.split(), *options)
            assert code == 0 and "ann" in out, command
            assert TOKEN[:5] not in out + err, command
    assert TOKEN not in repr([run.status(), run.steps()])


def test_the_page_shows_the_other_fields():
    text = literal(load_without_code(pack([Card("ann", TOKEN), SecretStr(TOKEN)]), None))
    assert text == "[Card(user='ann', token=<hidden>), SecretStr(<hidden>)]"


@pytest.mark.parametrize("order", [(True, False), (False, True)])
def test_a_field_is_hidden_if_the_storing_code_or_the_current_code_hides_it(shop, order):
    def user_class(is_shown):
        @dataclass
        class User:
            token: str = field(default="", repr=is_shown)

            def set(self, token):
                self.token = token

        return User

    before, after = map(user_class, order)
    shop.actors("users", before)["a"].set(TOKEN)
    assert repr(shop.actors("users", after).inspect("a").attributes) == "{'token': <hidden>}"


def test_all_fields_are_hidden_if_their_class_cannot_be_read():
    def damaged(value):
        return (resolve, ("shop", "Card", b"?")) if value is Card else None

    card = load_without_code(pack(Card("ann", TOKEN), reduce=damaged), None)
    assert repr(card) == "Card(user=<hidden>, token=<hidden>)"


def test_earlier_releases_read_the_layouts_alone():
    assert pickle.loads(LayoutChange.of(1, {}, {("shop", "Card"): ("token",)}).packed) == {}
