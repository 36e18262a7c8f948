"""The table of island calls agrees with earlier releases and with the code that serves it."""

import inspect
from annotationlib import Format

import pytest

import paxos_ray
from paxos_ray.citizen.citizen import Citizen
from paxos_ray.coordinator.coordinator import Coordinator
from paxos_ray.coordinator.relay import Relay
from paxos_ray.embedding.reports import Reporter
from paxos_ray.embedding.server import EmbeddedServer
from paxos_ray.hosting.host_actor import Host
from paxos_ray.serving.reads import ReplicaQueries
from paxos_ray.wire import calls, requests
from paxos_ray.wire.calls import METHODS, Call, Receiver, Routes

RELEASED = """
    adopt alive autoscale citizens exchange extract found has_value holders keep_piece
    look note_waits open progress read read_piece renew request roster start_hosts supervise survey
    voters want watch write
""".split()  # noqa: SIM905


@pytest.mark.parametrize(
    ("trait", "expected"),
    [
        (
            "is_forwarded",
            "adopt citizens exchange extract has_value holders keep_piece look open progress read "
            "read_piece roster start_hosts supervise survey voters watch write",
        ),
        (
            "blocks",
            "extract has_value holders keep_piece look progress read_piece request survey watch",
        ),
        ("has_deputy", "holders progress read request survey"),
        ("is_long_poll", "holders progress watch"),
        ("carries_piece", "keep_piece read_piece"),
    ],
)
def test_released_methods_keep_their_names_and_traits(trait, expected):
    assert [name for name in RELEASED if getattr(METHODS[name], trait)] == expected.split()


@pytest.mark.parametrize(
    ("trait", "expected"),
    [
        (
            "is_forwarded",
            "CountPlaces FetchSnapshot FetchStreamed ReadEvents ReadLimits ReadRows ReadSamples "
            "ReportActivity ReportWaits WriteErasure",
        ),
        ("has_deputy", "ReadEnvironment ReadEvents ReadLimits ReadSamples"),
    ],
)
def test_only_the_intended_requests_are_forwarded(trait, expected):
    forwarded = [name for name, request in requests.CLASSES.items() if getattr(request, trait)]
    assert sorted(forwarded) == expected.split()


def implementations(method):
    """Return the functions that serve a method on Ray and on an embedded island."""
    renamed = {
        calls.look: [ReplicaQueries.answer],
        calls.watch: [Citizen.await_events],
        calls.extract: [Citizen.read_log],
    }
    owners = {
        Receiver.RELAY: [Coordinator, Relay],
        Receiver.COORDINATOR: [Coordinator, Relay, Reporter, EmbeddedServer],
        Receiver.CITIZEN: [],
        Receiver.VALUE_STORE: [EmbeddedServer],
        Receiver.HOST: [Host],
    }[method.receiver]
    own = [getattr(owner, method.name) for owner in owners if hasattr(owner, method.name)]
    return renamed.get(method, own)


def written(function):
    return inspect.signature(function, annotation_format=Format.STRING)


def types_of(parameters):
    return [each.annotation for each in parameters if each.kind is not each.VAR_POSITIONAL]


SERVED_BY_NAME = [
    name
    for name, method in METHODS.items()
    if method.receiver not in (Receiver.GATEWAY, Receiver.OWNER)  # `Routes` has their types
]


@pytest.mark.parametrize("name", SERVED_BY_NAME)
def test_a_method_that_is_found_by_name_has_the_declared_parameters(name):
    declared = types_of(written(METHODS[name].signature).parameters.values())
    functions = implementations(METHODS[name])
    assert functions
    for function in functions:
        _, *parameters = written(function).parameters.values()
        actual = types_of(parameters)
        assert len(actual) == len(declared), function
        assert all(one in (other, "Any") for one, other in zip(actual, declared, strict=True))


def test_an_embedded_island_serves_every_call_that_a_gateway_forwards(tmp_path):
    receivers = Receiver.COORDINATOR, Receiver.CITIZEN, Receiver.VALUE_STORE
    methods = [
        each for each in METHODS.values() if each.is_forwarded and each.receiver in receivers
    ]
    island = paxos_ray.embed("shop", storage=tmp_path)
    try:
        server = island._client.link._server
        assert [each.name for each in methods if not hasattr(server, each.name)] == []
    finally:
        island.shutdown()


def test_a_call_without_a_route_needs_an_upgrade():
    routes = Routes(calls.read.route(bytes.upper))
    assert routes.serve(calls.read(b"a")) == b"A"
    with pytest.raises(paxos_ray.UpgradeNeeded, match="later"):
        routes.serve(Call("later", ()))
