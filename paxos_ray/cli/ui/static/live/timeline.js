// One page of a run's timeline. The server computes bar positions from 0 to 1.

import { html } from "../dom.js";
import { count, number } from "./format.js";
import { pageLinks, skipButton } from "./paging.js";
import { href } from "./route.js";

const MIN_LABELLED_WIDTH = 0.12;
const UNTIMED = ["event", "interrupted"];
const LEGEND = {
  completed: "completed",
  running: "running",
  interrupted: "interrupted",
  failed: "failed",
  lost: "lost with its process",
  cancelled: "cancelled",
  abandoned: "abandoned",
  wait: "wait",
  break: "compressed time",
};

/** The timeline card, including the given search field and filter elements. */
export function timelineCard({ overview, pages, axis, breaks, rows }, route, search, filters) {
  const links = Object.entries(pages).map(([label, from]) => [label, { ...route, from }]);
  return html(
    "section",
    { class: "card timeline", "data-key": "Timeline" },
    html("header", {}, html("h2", {}, "Timeline"), search),
    filters,
    overview.length > 0 && strip(overview, route),
    skipButton(rows),
    rows.length > 0
      ? [scale(axis, breaks), rows.map((each) => row(each, breaks)), legend(rows, breaks)]
      : html("p", { class: "muted" }, "No rows match the filter."),
    pageLinks("Timeline", links),
  );
}

function strip(parts, route) {
  const links = parts.map(({ label, tone, from, current }) =>
    html("a", {
      class: tone,
      href: href({ ...route, from }),
      title: label,
      "aria-current": current && "true",
      tabindex: tone === "good" && -1, // a hundred tab stops would make the rows hard to reach
    }),
  );
  return html("nav", { class: "strip", "aria-label": "All pages", "data-key": "strip" }, links);
}

function scale(axis, breaks) {
  const ends = axis.map((text) => html("span", {}, text));
  const labels = breaks.map((each) =>
    mark("break", each, each.width >= MIN_LABELLED_WIDTH && each.duration),
  );
  return html(
    "div",
    { class: "scale muted" },
    html("span", { class: "ends" }, ends),
    breaks.length > 0 && html("span", { class: "track" }, labels),
  );
}

function mark(state, { left, width, duration }, label) {
  const style = { "--left": left.toFixed(5), "--width": width.toFixed(5) };
  const title = LEGEND[state] && LEGEND[state] + (UNTIMED.includes(state) ? "" : `: ${duration}`);
  return html("span", { "data-mark": state, style, title }, label);
}

function row(content, breaks) {
  const { number: place, kind, name, label, tone, duration, outcome, attempts, bars } = content;
  const [first, last] = [bars[0], bars.at(-1)];
  const omitted = attempts - bars.length;
  const summary = html(
    "summary",
    {},
    html("span", { class: "place muted" }, number(place)),
    html(
      "span",
      { class: "step-name" },
      html("bdi", { title: name }, name),
      label ? html("bdi", { class: "label", title: label }, label) : null,
      attempts > 1 && html("span", { class: "badge" }, count(attempts, "attempt")),
    ),
    html(
      "span",
      { class: "track", "aria-hidden": "true" },
      breaks.map((each) => mark("break", each)),
      attempts > 1 && mark("pauses", { left: first.left, width: last.left - first.left }),
      bars.map((bar) => mark(bar.state, bar)),
    ),
    html("span", { class: "took muted" }, duration),
    html("code", { class: "outcome", title: outcome }, outcome),
  );
  return html(
    "details",
    { class: tone, "data-kind": kind, "data-key": `${place} ${name}` },
    summary,
    label ? html("div", {}, html("bdi", {}, label)) : null,
    omitted > 0 && html("div", { class: "muted" }, `After ${count(omitted, "earlier attempt")}:`),
    bars.map((bar, index) => detail(bar, kind === "step" && omitted + index + 1)),
  );
}

function detail({ state, began, duration, process, text }, attempt) {
  return html(
    "div",
    {},
    attempt && `Attempt ${attempt}: ${LEGEND[state]}. `,
    html("span", { class: "muted" }, UNTIMED.includes(state) ? began : `${duration} from ${began}`),
    process ? html("span", { class: "muted" }, `, ${process}`) : null,
    text ? html("pre", {}, text) : null,
  );
}

function legend(rows, breaks) {
  const used = new Set(rows.flatMap(({ bars }) => bars.map(({ state }) => state)));
  if (breaks.length > 0) used.add("break");
  const items = Object.entries(LEGEND)
    .filter(([state]) => used.has(state))
    .map(([state, label]) => html("span", {}, html("span", { "data-mark": state }), label));
  return html("p", { class: "marks muted" }, items);
}
