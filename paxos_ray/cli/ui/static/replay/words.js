// Plain words for times, messages and the calls of a record.

export const TONES = { info: "neutral", warning: "warning", error: "bad" };

const REQUESTS = {
  Write: ["write", "asks", "to store a write"],
  Synchronize: ["heartbeat", "sends", "a heartbeat"],
  Prepare: ["election", "asks", "for its vote in an election"],
  Accept: ["election", "asks", "to accept it as the winner of an election"],
};

const ANSWERS = {
  Received: "done",
  Promised: "it gives its vote",
  Refused: "refused: it has voted in a later election",
  Behind: "the sender's log is behind",
  Lacks: "it lacks earlier entries",
  Exiled: "the sender has been removed",
  Denied: "denied: meant for another replica",
};

const CALLS = {
  bootstrap: "founds the island",
  refound: "recovers the island",
  join: "starts, and waits to be added",
  resume: "restarts from its disk",
  retire: "stops taking part",
  embark: "is asked to add a replica",
  acclimate: "has loaded the state",
  emigrate: "is asked to remove a replica",
  enqueue: "is asked to write",
  confirm: "is asked for a linearizable read",
  hand_over: "is asked to hand over",
  outbox: "prepares its messages",
  sent: "gets the answers to its messages",
  receive: "gets a message",
  tick: "checks its timeouts",
};

/** The class that gives a kind of request its colour. */
export function colourOf(kind) {
  return REQUESTS[kind]?.[0] ?? "heartbeat";
}

/** A message as a sentence. */
export function describeMessage({ kind, from, to, summary }) {
  const [, verb, object] = REQUESTS[kind] ?? ["", "sends", kind];
  const copies = kind === "Synchronize" && summary.includes("..");
  return `${from} ${verb} ${to} ${copies ? "a copy of committed entries" : object}`;
}

/** An answer in plain words, with its name in the protocol. */
export function describeAnswer(answer) {
  return answer in ANSWERS ? `${ANSWERS[answer]} (${answer})` : answer;
}

/** The call in a line of a record, as a sentence. */
export function describeCall(track, line, call) {
  if (line in track.reports) return `${track.id} is told that ${track.reports[line]} is dead`;
  return `${track.id} ${CALLS[call] ?? `is called: ${call}`}`;
}

/** A time since the run began, with enough digits for steps of `stepMs`. */
export function moment(ms, stepMs = 1) {
  const digits = Math.max(0, Math.min(3, 3 - Math.floor(Math.log10(stepMs))));
  const options = { minimumFractionDigits: digits, maximumFractionDigits: digits };
  return `${(Math.max(0, ms) / 1000).toLocaleString("en", options)} s`;
}

/** A length of time. */
export function duration(ms) {
  if (ms < 999.5) return `${Math.max(1, Math.round(ms))} ms`;
  return ms < 600_000 ? moment(ms, 100) : `${Math.round(ms / 60_000)} min`;
}
