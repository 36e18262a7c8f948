"""Checks client histories, and records and replays Legislators.

`histories` checks the results that clients saw. The other names come from `paxos_ray.recording`.
"""

from paxos_ray.recording.diagram import Diagram, diagram
from paxos_ray.recording.files import (
    Damaged,
    NotARecord,
    OtherVersion,
    RecordError,
    RecordExists,
    RecordFile,
    Torn,
    Unrecordable,
)
from paxos_ray.recording.incidents import Incident, incidents
from paxos_ray.recording.recorder import Recorder, Recording
from paxos_ray.recording.replay import Difference, Replayed, records, replay, runs
from paxos_ray.simulation.histories.counterexample import Window
from paxos_ray.simulation.histories.history import HistoryRecorder, InvalidHistory, Operation
from paxos_ray.simulation.histories.linearizability import TooManyOrders, check
from paxos_ray.simulation.histories.read_guarantees import Broken, check_sessions

__all__ = [
    "Broken",
    "Damaged",
    "Diagram",
    "Difference",
    "HistoryRecorder",
    "Incident",
    "InvalidHistory",
    "NotARecord",
    "Operation",
    "OtherVersion",
    "RecordError",
    "RecordExists",
    "RecordFile",
    "Recorder",
    "Recording",
    "Replayed",
    "TooManyOrders",
    "Torn",
    "Unrecordable",
    "Window",
    "check",
    "check_sessions",
    "diagram",
    "incidents",
    "records",
    "replay",
    "runs",
]
