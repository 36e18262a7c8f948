"""An island with a secret accepts all calls with that secret, and none without it."""

import inspect
import logging
import os
import pickle
import signal
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import ray

import paxos_ray
from paxos_ray import (
    InvalidArgument,
    Island,
    SecretNeeded,
    WrongSecret,
    attach,
    launch,
    prospect,
    recover,
)
from paxos_ray.citizen.actor import CitizenActor
from paxos_ray.coordinator.coordinator import Coordinator, CoordinatorActor
from paxos_ray.coordinator.deputy import Deputy, DeputyActor
from paxos_ray.machines.operations import encode_open
from paxos_ray.transport.ray_calls import names
from paxos_ray.transport.rpc import UNGUARDED, pack
from paxos_ray.transport.starter import StarterActor
from paxos_ray.wire.settings import CITIZEN, COORDINATOR, DEPUTY, namespace
from paxos_ray.wire.signing import NO_SECRET, SECRET_VARIABLE, Credentials, credentials_of
from tests.support.soon import await_status, is_whole, until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]

SOON_S = 60.0
SECRET = "correct horse battery staple"
OTHER = b"incorrect horse battery staple"
NAME = "secret"

KINDS: dict[str, type] = {CITIZEN: CitizenActor, COORDINATOR: Coordinator, DEPUTY: Deputy}
STUBS = {"give", "settle"}  # only names, for the pickles of old classes
DOORS = [
    (kind, name)
    for kind, actor in KINDS.items()
    for name, _ in inspect.getmembers(actor, inspect.isfunction)
    if not name.startswith("_") and name not in UNGUARDED | STUBS
]


@pytest.fixture(scope="module")
def island(cluster: str) -> Iterator[Island]:
    # No audits and no keep-alives: they would write entries, and `state` compares log positions.
    made = launch(NAME, secret=SECRET, audit_s=0, session_ms=10**8, timeout_s=SOON_S)
    assert made.counter("count").increment(1, timeout_s=SOON_S) == 1
    yield made
    made.shutdown()


def actors(kind: str) -> list[Any]:
    found = [name for name in names(NAME) if name.startswith(kind)]
    return [ray.get_actor(name, namespace=namespace(NAME)) for name in found]


def state() -> Any:
    status = attach(NAME, secret=SECRET).settled(timeout_s=SOON_S)
    return (
        status.government,
        status.population,
        {(c.id, c.applied, c.digest) for c in status.citizens},
    )


@pytest.mark.parametrize(("kind", "method"), DOORS, ids=lambda each: str(each))
def test_each_method_rejects_unsigned_and_forged_calls(
    island: Island, kind: str, method: str
) -> None:
    before = state()
    known = island._client.credentials
    wrong = credentials_of(NAME, OTHER).under(island.status(timeout_s=SOON_S).republic)
    forged = pack(known, "another", ()), pack(wrong, method, ())
    for actor in until(lambda: actors(kind)):  # the deputy comes a little later
        call = getattr(actor, method)
        for argument in (
            (),
            (b"",),
            (b"body",),
            (pack(NO_SECRET, method, (1, 2)),),
            (7, "old", ()),
        ):
            if (method, argument) == ("receive", ()):
                assert ray.get(call.remote(), timeout=SOON_S) is None, "nothing to nothing"
                continue
            with pytest.raises(SecretNeeded):
                ray.get(call.remote(*argument), timeout=SOON_S)
        for signed in forged:
            with pytest.raises(WrongSecret):
                ray.get(call.remote(signed), timeout=SOON_S)
    assert state() == before


def test_each_method_verifies_signatures() -> None:
    for actor in (CitizenActor, CoordinatorActor, DeputyActor, StarterActor):
        for name, method in inspect.getmembers(actor, inspect.isfunction):
            if not name.startswith("_") and name not in UNGUARDED | STUBS:
                assert name in actor.__dict__, f"{actor.__name__}.{name} is as it was inherited"
                first = list(inspect.signature(method).parameters)[1]
                assert first in ("signed", "round", "request"), "what comes is verified"
    assert len(DOORS) > 25
    assert {"look", "watch", "turn", "testify", "restore"} <= {name for _, name in DOORS}


@pytest.mark.parametrize("name", sorted(STUBS))
def test_the_stubs_of_former_methods_do_nothing(name: str) -> None:
    with pytest.raises(NotImplementedError):
        getattr(CitizenActor, name)(None)


WAYS: dict[str, Callable[[Island], Any]] = {
    "write": lambda island: island.counter("count").increment(1, timeout_s=SOON_S),
    "read": lambda island: island.counter("count").value(timeout_s=SOON_S),
    "session read": lambda island: (
        island.counter("count").value.options(consistency="session").remote().result(SOON_S)
    ),
    "eventual read": lambda island: (
        island.counter("count").value.options(consistency="eventual").remote().result(SOON_S)
    ),
    "map": lambda island: island.map("map").put("key", 1),
    "stream": lambda island: next(island.log(paxos_ray.Position(1, 0), timeout_s=SOON_S)),
    "watch": lambda island: island.map("map").watch(timeout_s=SOON_S).close(),
    "status": lambda island: island.status(timeout_s=SOON_S),
    "scale": lambda island: island.scale(3, timeout_s=SOON_S, progress=False),
    "objects": lambda island: island.objects(),
}


@pytest.mark.parametrize("way", WAYS)
def test_an_island_can_only_be_used_with_its_secret(island: Island, way: str) -> None:
    WAYS[way](attach(NAME, secret=SECRET))
    before = island.counter("count").value(timeout_s=SOON_S)
    with pytest.raises(SecretNeeded, match=rf"secret=.*{SECRET_VARIABLE}"):
        WAYS[way](attach(NAME))
    with pytest.raises(WrongSecret, match=rf"secret=.*{SECRET_VARIABLE}"):
        WAYS[way](attach(NAME, secret=OTHER))
    assert island.counter("count").value(timeout_s=SOON_S) == before


def test_a_secret_for_an_island_without_one_is_rejected(name: str) -> None:
    launch(name, timeout_s=SOON_S).counter("count").increment(1, timeout_s=SOON_S)
    with pytest.raises(WrongSecret, match="without a secret"):
        attach(name, secret=SECRET)
    assert attach(name).counter("count").value(timeout_s=SOON_S) == 1


def test_the_secret_is_taken_from_the_environment(
    island: Island, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(SECRET_VARIABLE, SECRET)
    assert attach(NAME).counter("environment").increment(1, timeout_s=SOON_S) == 1
    monkeypatch.setenv(SECRET_VARIABLE, OTHER.decode())
    with pytest.raises(WrongSecret):
        attach(NAME)
    assert attach(NAME, secret=SECRET).counter("environment").value(timeout_s=SOON_S) == 1


def test_pickled_handles_keep_their_credentials(island: Island) -> None:
    things = island, island.counter("along"), island.map("along too")

    @ray.remote(num_cpus=0)
    def task(island: Island, counter: Any, store: Any) -> int:
        store.put("key", 1)
        counter.increment(1, timeout_s=SOON_S)
        return int(island.counter(counter.name).increment(1, timeout_s=SOON_S))

    @ray.remote(num_cpus=0)
    def stranger(name: str) -> int:
        return int(attach(name).counter("along").increment(1, timeout_s=SOON_S))

    assert ray.get(task.remote(*things), timeout=SOON_S) == 2
    with pytest.raises(SecretNeeded):
        ray.get(stranger.remote(NAME), timeout=SOON_S)
    assert things[1].value(timeout_s=SOON_S) == 2


def test_the_secret_is_not_in_logs_errors_or_representations(
    island: Island, caplog: pytest.LogCaptureFixture, capfd: pytest.CaptureFixture[str]
) -> None:
    caplog.set_level(logging.DEBUG)
    credentials = island._client.credentials
    texts = [repr(island), repr(island._client.credentials), repr(island.counter("count"))]
    texts.append(repr(island.status(digests=True, timeout_s=SOON_S)))
    for secret in (OTHER, b"short"):
        with pytest.raises((WrongSecret, InvalidArgument)) as caught:
            attach(NAME, secret=secret)
        texts.append(repr(caught.value))
    with pytest.raises(InvalidArgument) as refused:
        launch("other", secret=["correct horse battery staple"])  # type: ignore[arg-type]
    texts += [repr(refused.value), caplog.text, *capfd.readouterr()]
    key = credentials._key
    assert key is not None
    for hidden in (SECRET, OTHER.decode(), "short", key.hex(), repr(key)):
        assert all(hidden not in text for text in texts)


def test_pickled_credentials_do_not_contain_the_secret(island: Island) -> None:
    assert SECRET.encode() not in pickle.dumps(island._client.credentials)
    assert pickle.loads(pickle.dumps(island._client.credentials)) == island._client.credentials


def test_replayed_messages_change_nothing(island: Island) -> None:
    """An eavesdropper who does not know the secret can send captured messages again."""
    credentials = island._client.credentials
    (coordinator,) = actors(COORDINATOR)
    target = island._client.coordinator.progress.remote().get(SOON_S).target
    captured = pack(credentials, "want", (4, (), target.version - 1))
    before = state()
    ray.get(coordinator.want.remote(captured), timeout=SOON_S)
    # Digests are not compared: clients of earlier tests may close their sessions only now.
    assert state()[:2] == before[:2]
    now = island._client.coordinator.progress.remote().get(SOON_S).target
    assert now == target, "another target has come since"
    for actor in actors(CITIZEN):
        with pytest.raises(InvalidArgument, match="belongs to cluster id"):
            ray.get(
                actor.testify.remote(pack(credentials, "testify", ("an earlier one",))),
                timeout=SOON_S,
            )
    session = pack(credentials, "write", (encode_open(60_000),))
    for _ in range(2):  # this only opens unused sessions, which expire
        ray.get(coordinator.write.remote(session), timeout=SOON_S)
    island.counter("count").increment(1, timeout_s=SOON_S)
    assert state()[1] == before[1]


def test_a_fake_coordinator_learns_no_secret_and_is_not_trusted(name: str) -> None:
    class Impostor:
        def __init__(self) -> None:
            self.received: list[bytes] = []

        def greet(self, signed: bytes) -> bytes:
            self.received.append(signed)
            return pack(NO_SECRET, "greet", ("republic",))

        def texts(self) -> list[bytes]:
            return self.received

    actor: Any = ray.remote(num_cpus=0)(Impostor)
    impostor = actor.options(name=COORDINATOR, namespace=namespace(name)).remote()
    try:
        with pytest.raises(SecretNeeded):
            attach(name, secret=SECRET)
        greetings = ray.get(impostor.texts.remote(), timeout=SOON_S)
    finally:
        ray.kill(impostor)
    assert greetings, "it was asked"
    assert not any(SECRET.encode() in received for received in greetings)


def test_an_island_with_a_secret_survives_deaths_and_a_recovery(name: str) -> None:
    """Ray keeps the key with the arguments of the actors, so restarted and new ones get it, too."""
    island = launch(name, secret=SECRET, timeout_s=SOON_S)
    counter = island.counter("count")
    status = island.status(timeout_s=SOON_S)
    for pid in (status.coordinator_pid, status.leader_pid):
        assert pid is not None
        os.kill(pid, signal.SIGKILL)
        counter.increment(1, timeout_s=SOON_S)
    await_status(island, is_whole)
    assert attach(name, secret=SECRET).counter("count").value(timeout_s=SOON_S) == 2
    with pytest.raises(WrongSecret):
        prospect(name, secret=OTHER)
    with pytest.raises(SecretNeeded):
        recover(name, accept_loss=True)
    citizens = island.settled(timeout_s=SOON_S).citizens
    for citizen in citizens[:2]:
        assert citizen.pid is not None
        os.kill(citizen.pid, signal.SIGKILL)
    recover(name, secret=SECRET, accept_loss=True, timeout_s=SOON_S, progress=False)
    assert counter.increment(1, timeout_s=SOON_S) == 3, "its clients' credentials is still good"
    with pytest.raises(WrongSecret):
        attach(name, secret=OTHER)


def test_handles_with_a_secret_do_not_reach_a_later_island(name: str) -> None:
    first = launch(name, secret=SECRET, timeout_s=SOON_S)
    first.counter("count").increment(1, timeout_s=SOON_S)
    first.shutdown()
    second = launch(name, secret=SECRET, timeout_s=SOON_S)
    again = pickle.loads(pickle.dumps(first))
    with pytest.raises(WrongSecret, match="another island has its name"):
        again.counter("count").increment(1, timeout_s=SOON_S)
    assert second.counter("count").increment(1, timeout_s=SOON_S) == 1


@pytest.mark.parametrize("secret", ["", "short", b"0123456789abcde", 5, ["a" * 16]])
def test_invalid_secrets_are_rejected(secret: Any) -> None:
    with pytest.raises(InvalidArgument):
        launch("never", secret=secret)
    assert "never" not in paxos_ray.islands()


def test_each_purpose_and_cluster_id_has_its_own_key() -> None:
    known = credentials_of("island", SECRET).under("republic")
    signed = known.sign("purpose", b"body")
    assert bytes(known.verify("purpose", signed)) == b"body"
    assert bytes(known.under("republic+1-x").verify("purpose", signed)) == b"body"
    for other in (
        known.under("another"),
        credentials_of("another", SECRET).under("republic"),
        credentials_of("island", OTHER).under("republic"),
        Credentials(b"key", "republic"),
    ):
        with pytest.raises(WrongSecret):
            other.verify("purpose", signed)
    with pytest.raises(WrongSecret):
        known.verify("another purpose", signed)
    for at in range(1, len(signed)):
        with pytest.raises(WrongSecret):
            known.verify("purpose", signed[:at] + bytes([signed[at] ^ 1]) + signed[at + 1 :])
    for short in (b"", signed[:5], b"body"):
        with pytest.raises(SecretNeeded):
            known.verify("purpose", short)
