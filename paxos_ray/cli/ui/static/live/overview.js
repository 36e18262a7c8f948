// The first view of an island. It begins with three answers: how the island is now, what happened,
// and whether anything was lost.

import { ask } from "../api.js";
import { html } from "../dom.js";
import { activity } from "./activity.js";
import { latestEvents } from "./events.js";
import { ago, clock, count } from "./format.js";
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
    if (island.seen_at === null) return present;
    const { verdict, title, text } = island.safety;
    return [
      html(
        "div",
        { class: "answers" },
        present,
        recapCard(island),
        answer("Was anything lost?", SAFETY[verdict], title, text),
      ),
      html(
        "div",
        { class: "notices" },
        island.alarms.map((alarm) => notice("warning", prose(alarm))),
      ),
      island.runs && runsCard(island.runs, route),
      html(
        "div",
        { class: "details" },
        picture(island),
        activity(island, route, redraw),
        latestEvents(island),
      ),
    ];
  },
};

function runsCard({ table: runs, counts }, route) {
  const links = counts.map((each) => cell(each, route));
  return table(runs, route, html("nav", { class: "counts", "aria-label": "All runs" }, links));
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

function recapCard({ id, incidents, now }) {
  const items = incidents
    .slice(-SHOWN_INCIDENTS)
    .map((incident) =>
      html(
        "li",
        { "data-key": incident.number },
        incidentNumber(incident),
        html(
          "p",
          {},
          html("strong", {}, incident.title),
          " ",
          incident.member && html("span", { class: "badge neutral" }, incident.member),
        ),
        html("time", { title: clock(incident.time) }, ago(incident.time, now)),
        html("p", { class: "outcome" }, incident.outcome),
      ),
    );
  const earlier = incidents.length - items.length;
  const link = href({ island: id, view: "events" });
  return html(
    "section",
    { class: "card answer recap" },
    html(
      "header",
      {},
      html("h2", {}, "What happened"),
      earlier > 0 && html("a", { href: link }, count(earlier, "earlier incident")),
    ),
    items.length > 0
      ? html("ol", {}, items)
      : html("p", { class: "muted" }, "Nothing has failed in the last ten minutes."),
  );
}
