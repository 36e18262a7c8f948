"""An example of each request, with all its fields set. `requests-1/calls.json` has their calls."""

from __future__ import annotations

from typing import Any

from paxos_ray.core.position import Position
from paxos_ray.wire import requests
from paxos_ray.wire.requests import Request

EVENTS = ((1.5, "backup", "info", "A backup was written."),)

EXAMPLES: list[Request[Any]] = [
    requests.ReportStatus(with_digest=True),
    requests.ExchangeEvents(events=EVENTS, since=("copy", 3)),
    requests.ProbeProcess(address=("node", 10_002)),
    requests.ClaimActing(deputy="7f3a", seconds=3.0),
    requests.CountReads(),
    requests.ReadKeptLog(since=Position(2, 7), id="b", cookie="bb"),
    requests.BeginSnapshot(streamed=True),
    requests.FetchSnapshot(number=4),
    requests.FetchStreamed(key=77, first=8),
    requests.ReadRows(position=(b"source", 3, 9), with_references=True, streamed=True),
    requests.ReadPages(ticket=b"ticket", digests=(b"one", b"two")),
    requests.WriteErasure(awaited=Position(2, 7)),
    requests.ReadValueParts(content=("7f3a", 900, 512), spans=((32, 100), (132, 700))),
    requests.ArchiveValue(content=("7f3a", 900, 512)),
    requests.KeepLevel(level=20),
    requests.ReadLimits(),
    requests.ReadSamples(since=1.5),
    requests.ReadEvents(new=EVENTS),
    requests.ReadEnvironment(),
    requests.SuperviseHosts(),
    requests.CountPlaces(
        resources={"GPU": 0.5}, accelerator_type="H200", label_selector={"a": "b"}, only_free=True
    ),
    requests.BriefDeputy(news=7),
    requests.RaiseLevel(),
    requests.ReportDeputy(),
    requests.AskDeputy(method="survey", arguments=(False, 2.0)),
    requests.MeasureRoundTrips(),
    requests.ReportActivity(key="sann"),
    requests.ReportWaits(key="sann"),
    requests.ReadOrigin(),
]

BY_NAME = {type(request).__name__: request for request in EXAMPLES}
