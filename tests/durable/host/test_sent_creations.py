"""A call that follows `create.send` finds the created actor, even if the host's event is late."""

import pytest

import paxos_ray
from paxos_ray import ActorExists, UnknownActor, context, query, step, workflow
from paxos_ray.durable.host.host import Host
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.machines.level import LEVEL, Feature
from tests.durable import outside
from tests.support.soon import SOON_S, until


class Account:
    def __init__(self, currency="USD"):
        from tests.durable import outside

        if currency in outside.faults:
            raise ConnectionError(currency)
        self.currency = currency

    def use(self):
        return self.currency

    @query
    def read(self):
        return self.currency

    @query(waits=False)
    def glance(self):
        return self.currency

    @query(live=True)
    def watch(self):
        return self.currency

    @workflow
    async def run(self):
        return self.currency

    def note(self):
        from tests.durable import outside

        outside.notes.append(self.currency)

    def hang_and_fail(self):
        from tests.durable import outside

        outside.hold("hang")
        raise ValueError

    def close(self):
        context().delete()


def send_creation(accounts):
    accounts.create.send("ann", "EUR")


class Bank:
    def in_method(self, accounts):
        send_creation(accounts)

    @workflow
    async def in_workflow(self, accounts):
        send_creation(accounts)

    @workflow
    async def in_step(self, accounts):
        await step(send_creation, accounts)


@paxos_ray.replicated
class Registrar:
    def register(self, accounts):
        accounts.create.send("ann", "EUR")


@pytest.fixture
def deploy(island, monkeypatch):
    """Deploys accounts whose host learns of messages only by reading them."""
    on_event, load_view = Host.on_event, StoreClient.load_view

    def deploy(**options):
        accounts = island.actors("accounts", Account, hosts=1, **options)
        accounts.create("other", "CHF")
        monkeypatch.setattr(Host, "on_event", unless_of_accounts(on_event, lambda host: host.store))
        monkeypatch.setattr(StoreClient, "load_view", unless_of_accounts(load_view, lambda it: it))
        return accounts

    def unless_of_accounts(method, store_of):
        return lambda self, arg: None if store_of(self).name == "accounts" else method(self, arg)

    return deploy


@pytest.fixture
def bank(island):
    return island.actors("banks", Bank, hosts=1)["bank"]


@pytest.mark.parametrize("auto_create", [True, False])
@pytest.mark.parametrize("use", ["use", "read", "glance", "watch", "run"])
def test_the_first_call_finds_the_created_actor(deploy, bank, use, auto_create):
    accounts = deploy(auto_create=auto_create)
    bank.in_method(accounts)
    assert getattr(accounts["ann"], use)() == "EUR"


def test_a_start_and_a_message_find_the_created_actor(deploy, bank):
    accounts = deploy()
    bank.in_method(accounts)
    accounts["ann"].note.send()
    run = accounts["ann"].run.start()
    assert (accounts["ann"].read(), run.result(SOON_S), outside.notes) == ("EUR", "EUR", ["EUR"])


@pytest.mark.parametrize("sender", ["program", "in_workflow", "in_step", "replicated"])
def test_any_code_can_send_the_creation(island, deploy, bank, sender):
    accounts = deploy()
    if sender == "program":
        send_creation(island.another_client().actors("accounts"))
    elif sender == "replicated":
        island.deploy("registrar", Registrar).register(accounts)
    else:
        getattr(bank, sender)(accounts)
    assert accounts["ann"].use() == "EUR"


@pytest.mark.parametrize("use", ["use", "read", "glance"])
@pytest.mark.parametrize("earlier", ["look", "close"])
def test_a_host_does_not_trust_that_an_actor_is_still_missing(deploy, bank, earlier, use):
    accounts = deploy()
    if earlier == "close":
        accounts["ann"].close()
    else:
        with pytest.raises(UnknownActor):
            accounts["ann"].read.options(create=False)()
    bank.in_method(accounts)
    assert getattr(accounts["ann"], use)() == "EUR"


def test_a_call_that_queues_behind_a_failing_first_call_finds_the_creation(deploy, bank):
    ann = (accounts := deploy())["ann"]
    ann.hang_and_fail.remote().when_done(lambda: None)
    outside.wait("hang")
    assert ann.glance() == "USD"
    bank.in_method(accounts)
    calls = ann.glance.remote(), ann.use.remote()
    outside.release("hang")
    assert [call.result(SOON_S) for call in calls] == ["EUR", "EUR"]


def test_a_later_creation_or_deletion_follows_the_sent_one(deploy, bank):
    accounts = deploy()
    bank.in_method(accounts)
    with pytest.raises(ActorExists):
        accounts.create("ann", "GBP")
    accounts["ann"].close()
    bank.in_method(accounts)
    accounts.delete("ann")
    assert accounts["ann"].use() == "USD"


@pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")
@pytest.mark.parametrize("use", ["use", "glance"])
def test_a_call_does_not_replace_a_creation_that_is_being_retried(island, bank, use):
    accounts = island.actors("accounts", Account, hosts=1)
    outside.faults.add("EUR")
    bank.in_method(accounts)
    island.advance(0)
    with pytest.raises(UnknownActor, match="will be retried"):
        getattr(accounts["ann"], use)()
    outside.faults.clear()
    island.advance(60_000)
    assert getattr(accounts["ann"], use)() == "EUR"


def test_an_earlier_feature_level_has_the_same_order(deploy, bank, monkeypatch):
    monkeypatch.setattr(Feature, "WAITING_CREATIONS", LEVEL + 1, raising=False)
    accounts = deploy()
    bank.in_method(accounts)
    assert accounts["ann"].use() == "EUR"


def test_earlier_messages_stay_ahead_of_the_creation(deploy, bank):
    accounts = deploy()
    accounts["ann"].note.send()
    accounts.create.send("ann", "EUR", get_if_exists=True)
    assert accounts["ann"].use() == "USD"
    until(lambda: outside.notes == ["USD"])
