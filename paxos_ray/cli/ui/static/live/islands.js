// The view that lists all islands in the cluster.

import { ask } from "../api.js";
import { html } from "../dom.js";
import { sparkline } from "./chart.js";
import { ago, clock, number } from "./format.js";
import { RUNNING } from "./freshness.js";
import { href } from "./route.js";
import { healthBadge, prose } from "./symbols.js";

export const islandsView = {
  async load() {
    return { islands: await ask("islands") };
  },

  redirect({ islands }, route) {
    return islands.length === 1 && !route.view && { island: islands[0].id };
  },

  draw({ islands }) {
    if (islands.length > 0) return html("ul", { class: "islands" }, islands.map(card));
    return html(
      "div",
      { class: "card empty" },
      html("h2", {}, "This cluster has no islands yet"),
      html("p", {}, "Start one with ", html("code", {}, "paxos-ray launch shop"), "."),
    );
  },
};

function card(island) {
  const {
    id,
    name,
    health,
    reason,
    summary,
    samples,
    incidents,
    now,
    running_at: runningAt,
  } = island;
  const [last, incident] = [samples.at(-1), incidents.at(-1)];
  return html(
    "li",
    { class: RUNNING.includes(health) ? "card" : "card outdated", "data-key": id },
    html(
      "header",
      {},
      html("h2", {}, html("a", { href: href({ island: id }) }, html("bdi", {}, name))),
      healthBadge(health),
    ),
    html("p", {}, prose(reason)),
    html("p", { class: "muted" }, summary),
    runningAt &&
      !RUNNING.includes(health) &&
      html("time", {}, `Last seen running at ${clock(runningAt)}`),
    last &&
      RUNNING.includes(health) && [
        sparkline(samples, "writes_per_s"),
        html(
          "p",
          { class: "muted" },
          `${number(last.writes_per_s)} writes and ${number(last.reads_per_s)} reads per second`,
        ),
      ],
    incident &&
      html(
        "footer",
        {},
        html("strong", {}, `${ago(incident.time, now)}: `),
        incident.title,
        incident.resolved_at && [" ", html("span", { class: "badge good" }, "Resolved")],
      ),
  );
}
