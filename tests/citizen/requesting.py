"""Sends requests to a citizen's endpoints in this process."""

from typing import Any, TypeVar

from paxos_ray.citizen.endpoints import CitizenEndpoints
from paxos_ray.transport.rpc import ANSWER
from paxos_ray.wire.reports import CitizenReport
from paxos_ray.wire.requests import BeginSnapshot, FetchSnapshot, ReportStatus, Request

A = TypeVar("A")


def response_to[A](citizen: CitizenEndpoints, request: Request[A]) -> A:
    result = getattr(citizen, request.entry)(request.plain())
    envelope = result.result if request.has_references else result
    return envelope[ANSWER]


def report_of(citizen: CitizenEndpoints, with_digest: bool = False) -> CitizenReport:
    return response_to(citizen, ReportStatus(with_digest=with_digest))


def begin_snapshot(citizen: CitizenEndpoints) -> int:
    return response_to(citizen, BeginSnapshot())


def fetch_snapshot(citizen: CitizenEndpoints, number: int) -> list[Any] | int:
    return response_to(citizen, FetchSnapshot(number=number))
