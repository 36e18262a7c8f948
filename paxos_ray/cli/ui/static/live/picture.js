// The node diagram, showing the replicas and durable actor hosts on each node.

import { html } from "../dom.js";
import { clock, number } from "./format.js";
import { href } from "./route.js";
import { icon, incidentNumber, prose } from "./symbols.js";

const NOTABLE_LAG = 100; // entries; under load, every replica is a few behind

const SEATS = {
  leader: { word: "Leader", shape: "crown", tone: "accent" },
  majority: { word: "Voter", civic: "majority", shape: "vote", tone: "good" },
  minority: { word: "Voter", civic: "minority", shape: "vote", tone: "good" },
  constituent: { word: "Read replica", civic: "constituent", shape: "eye", tone: "good" },
};

/** Member states other than "serving". */
const STATES = {
  starting: { word: "Starting", tone: "neutral" },
  joining: { word: "Catching up", tone: "neutral" },
  silent: { word: "Not responding", tone: "warning", shape: "question" },
  died: { word: "Died", tone: "bad", shape: "cross", gone: true },
  removed: { word: "Removed", tone: "bad", shape: "cross", gone: true },
  left: { word: "Left", tone: "neutral", shape: "off", gone: true },
};

export function picture({ id, nodes, incidents, releases, underway }) {
  const remark =
    "Each replica (citizen) has all the data. Writes continue while most voters are alive.";
  return html(
    "section",
    { class: "card picture" },
    html("header", {}, html("h2", {}, "Nodes and replicas"), html("p", { class: "muted" }, remark)),
    html(
      "div",
      { class: "nodes" },
      nodes.map((each) => node(each, id, incidents)),
    ),
    releases.map((line) => html("p", { class: "muted releases" }, prose(line))),
    underway.map((change) => html("p", { class: "muted underway" }, `In progress: ${change}`)),
  );
}

function node(
  { id, address, zone, alive, draining, coordinator, usage, members: all },
  island,
  incidents,
) {
  const members = all.map((member) => ({
    ...member,
    incident: incidents.findLast((each) => each.member === member.id),
    movedTo: all.some(({ id }) => id === member.replaced_by) ? null : member.replaced_by,
  }));
  const replicas = members.filter((member) => !member.is_host);
  const hosts = members.filter((member) => member.is_host);
  const badge = (tone, text) => html("span", { class: `badge ${tone}` }, text);
  return html(
    "div",
    { class: alive ? "node" : "node gone", "data-key": id },
    html(
      "header",
      {},
      icon("node"),
      html("h3", {}, id ? `Node ${address || id.slice(0, 8)}` : "No node yet"),
      zone && html("bdi", { class: "muted" }, `zone ${zone}`),
      !alive && badge("bad", "gone"),
      draining && badge("warning", "about to be removed"),
      coordinator && html("span", { class: "muted" }, "runs the coordinator"),
    ),
    usage.length > 0 && html("p", { class: "muted usage" }, usage.join(" · ")),
    replicas.length > 0 && row("Replicas", replicas, replica),
    hosts.length > 0 && row("Durable actor hosts", hosts, (each) => host(each, island)),
  );
}

/** A list in which each departed member is followed by an arrow and its replacement. */
function row(label, all, draw) {
  const successorOf = (member) => all.find(({ id }) => id === member.replaced_by);
  const chain = (member) => {
    const successor = successorOf(member);
    return [draw(member), successor && [icon("arrow"), chain(successor)]];
  };
  const firsts = all.filter((member) => !all.some((other) => successorOf(other) === member));
  const items = firsts.map((member) => html("li", { "data-key": member.id }, chain(member)));
  return html("ul", { class: "members", "aria-label": label }, items);
}

function replica(member) {
  const { state, behind } = member;
  const seat = SEATS[member.seat] ?? { word: "Replica" };
  const role = [
    STATES[state]?.gone && member.seat ? "Former leader" : seat.word,
    seat.civic && html("span", { class: "muted" }, ` (${seat.civic})`),
  ];
  const duty = member.seat === "leader" ? "Orders all writes" : "Keeps a full copy";
  return tile(member, seat, role, behind > NOTABLE_LAG ? `${number(behind)} entries behind` : duty);
}

function host(member, island) {
  const { group, group_id: object } = member;
  const link = href({ island, view: "objects", object });
  const role = group ? ["Host of ", html("a", { href: link }, html("bdi", {}, group))] : "Host";
  return tile(member, { shape: "host", tone: "good" }, role, "Runs durable actors");
}

/** `look` and `remark` apply while the member is serving. */
function tile({ id, state, since, pid, replaces, movedTo, incident }, look, role, remark) {
  const { tone, shape, gone } = { ...look, ...STATES[state] };
  const status = STATES[state]
    ? html("p", { class: "state" }, STATES[state].word, since && ` at ${clock(since)}`)
    : html(
        "p",
        { class: "muted" },
        replaces ? ["Replaces ", html("span", { class: "id" }, replaces)] : remark,
      );
  const successor = movedTo && html("p", { class: "muted" }, `Replaced by ${movedTo}`);
  const isNew = replaces && !gone && html("span", { class: "badge accent" }, "new");
  return html(
    "div",
    { class: `member ${tone} ${gone ? "gone" : ""}`, title: pid && `Process ${pid}` },
    html("span", { class: "glyph" }, icon(shape)),
    html("div", {}, html("strong", {}, id), html("p", {}, role), status, successor),
    isNew,
    incident && state in STATES && incidentNumber(incident),
  );
}
