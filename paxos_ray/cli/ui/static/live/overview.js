// An island's default view. It opens with three answers: the current health, what happened,
// and whether anything was lost. An embedded island shows its runs first, and no replicas.

import { ask } from "../api.js";
import { html } from "../dom.js";
import { activity } from "./activity.js";
import { latestEvents } from "./events.js";
import { ago, clock, count } from "./format.js";
import { RUNNING, STALE_S } from "./freshness.js";
import { cell, table } from "./objects.js";
import { picture } from "./picture.js";
import { href } from "./route.js";
import { HEALTH, icon, incidentNumber, notice, prose } from "./symbols.js";

const SHOWN_INCIDENTS = 3;
const SAFETY = {
  safe: { tone: "good", shape: "safe" },
  unknown: { tone: "neutral", shape: "question" },
  exposed: { tone: "warning", shape: "unsafe" },
  lost: { tone: "bad", shape: "unsafe" },
};

export const overview = {
  async load({ island }) {
    return { island: await ask("island", { island }) };
  },

  draw({ island }, route, redraw) {
    const health = HEALTH[island.health];
    const present = answer("Right now", health, health.word, island.reason);
    if (island.age_s === null) return present;
    const { archive, safety } = island;
    const { verdict, title, text } = archive ?? safety;
    const answers = html(
      "div",
      { class: "answers", "data-key": "answers" },
      present,
      recapCard(island),
      answer(archive ? "Archive" : "Was anything lost?", SAFETY[verdict], title, text),
    );
    const notices = html(
      "div",
      { class: "notices", "data-key": "notices" },
      archive && safety.verdict !== "safe" && lossNotice(safety),
      island.alarms.map((alarm) => notice("warning", prose(alarm))),
    );
    const runs = island.runs && runsCard(island, route);
    const details = html(
      "div",
      { class: island.is_embedded ? "details embedded" : "details" },
      island.is_embedded ? resourcesCard(island) : picture(island),
      activity(island, route, redraw),
      latestEvents(island),
    );
    return island.is_embedded
      ? [runs, answers, notices, details]
      : [answers, notices, runs, details];
  },
};

function lossNotice({ verdict, title, text }) {
  const lead = html("strong", {}, `Was anything lost? ${title}. `);
  return notice(SAFETY[verdict].tone, lead, prose(text));
}

function resourcesCard({ nodes, releases, underway }) {
  const lines = [...nodes.flatMap(({ usage }) => usage), ...underway];
  return html(
    "section",
    { class: "card resources" },
    html("header", {}, html("h2", {}, "Resources")),
    lines.map((line) => html("p", {}, prose(line))),
    releases.map((line) => html("p", { class: "releases" }, prose(line))),
  );
}

/** The runs are read from a replica, which may hang while the island reports its health. */
function runsCard({ runs: { table: runs, counts, read_at: readAt }, now }, route) {
  const links = counts.map((each) => cell(each, route));
  const isOld = now - readAt > STALE_S;
  const note = isOld ? `As last read, at ${clock(readAt)}.` : "";
  const filters = html("nav", { class: "counts", "aria-label": "All runs" }, links);
  const card = table({ ...runs, note }, route, filters);
  card.classList.toggle("outdated", isOld);
  return card;
}

function answer(question, { tone, shape }, word, explanation) {
  return html(
    "section",
    { class: `card answer ${tone}` },
    html("h2", {}, question),
    html("p", { class: "verdict", role: "status" }, icon(shape), word),
    html("p", {}, prose(explanation)),
  );
}

function incidentItem(incident, now) {
  const { number, title, member, time, outcome, resolved_at: resolvedAt } = incident;
  const summary = resolvedAt && html("summary", {}, `From ${clock(time)} to ${clock(resolvedAt)}`);
  return html(
    "li",
    { class: resolvedAt && "resolved", "data-key": number },
    incidentNumber(incident),
    html(
      "p",
      {},
      resolvedAt && html("span", { class: "badge good" }, icon("check"), "Resolved"),
      html("strong", {}, title),
      " ",
      member && html("span", { class: "badge neutral" }, member),
    ),
    html("time", { title: clock(resolvedAt ?? time) }, ago(resolvedAt ?? time, now)),
    outcome
      ? html(resolvedAt ? "details" : "p", { class: "outcome" }, summary, prose(outcome))
      : null,
  );
}

/** Only the island's own events are incidents, so the text must not deny other failures. */
function quietText({ health, failed_runs: failed }) {
  const runs = failed ? `${count(failed, "run")} ${failed === 1 ? "has" : "have"} failed. ` : "";
  return RUNNING.includes(health)
    ? `${runs}The island itself has had no new incident in the last ten minutes.`
    : `${runs}Recent incidents may not have been recorded or received.`;
}

function recapCard(island) {
  const { id, incidents, now } = island;
  // A resolved incident must not displace one that is still open.
  const shown = incidents
    .toSorted((a, b) => Boolean(b.resolved_at) - Boolean(a.resolved_at))
    .slice(-SHOWN_INCIDENTS);
  const items = incidents
    .filter((incident) => shown.includes(incident))
    .map((incident) => incidentItem(incident, now));
  const others = incidents.length - items.length;
  const link = href({ island: id, view: "events" });
  return html(
    "section",
    { class: "card answer recap" },
    html(
      "header",
      {},
      html("h2", {}, "What happened"),
      others > 0 && html("a", { href: link }, count(others, "more incident")),
    ),
    items.length > 0 ? html("ol", {}, items) : html("p", { class: "muted" }, quietText(island)),
  );
}
