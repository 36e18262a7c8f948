// The live page: fetches and renders the view selected by the URL once a second.
//
// A view has `load(route)`, which queries the server, and `draw(data, route, redraw)`. It may
// also have `redirect(data, route)`, which returns a route to show instead.

import { html, rememberFocus, update } from "../dom.js";
import { eventsView } from "./events.js";
import { clock } from "./format.js";
import { freshnessOf, lapseNotice, withLapse, withLastContent } from "./freshness.js";
import { islandsView } from "./islands.js";
import { objectsView, runsView, sheetView } from "./objects.js";
import { overview } from "./overview.js";
import { currentRoute, href } from "./route.js";
import { HEALTH, healthBadge } from "./symbols.js";

const REFRESH_INTERVAL_MS = 1000;
const TYPING_DELAY_MS = 150;
const TABS = { "": "Overview", runs: "Runs", objects: "Objects", events: "Events" };

const main = document.getElementById("main");
const state = { route: {}, data: null, error: null, loadedAt: null, paused: false };
let lastRequest = 0;
let timer = 0;
let drawnLapse;

function viewOf({ island, view, object, run }) {
  if (!island) return islandsView;
  if (view === "events") return eventsView;
  if (view === "runs") return run === undefined ? runsView : sheetView;
  if (view === "objects") return object === undefined ? objectsView : sheetView;
  return view === "messages" ? sheetView : overview;
}

/** Routes share a place if they differ only in search, page and filters. */
function placeOf({ island, view, object, key, collection, run }) {
  return JSON.stringify([island, view, object, key, collection, run]);
}

async function refresh() {
  clearTimeout(timer);
  lastRequest += 1;
  const [request, route] = [lastRequest, state.route];
  const outcome = await viewOf(route)
    .load(route)
    .then(
      (data) => ({
        data: withLastContent(data, state.data),
        error: null,
        loadedAt: Date.now() / 1000,
      }),
      (error) => ({ error }),
    );
  if (request !== lastRequest) return;
  const target = outcome.data && viewOf(route).redirect?.(outcome.data, route);
  if (target && href(route) === href(currentRoute())) return location.replace(href(target));
  Object.assign(state, outcome);
  if (!state.paused && !document.hidden) timer = setTimeout(refresh, REFRESH_INTERVAL_MS);
  draw();
}

function navigate(event) {
  const route = currentRoute();
  const moved = placeOf(route) !== placeOf(state.route);
  Object.assign(state, { route }, moved && { data: null, error: null });
  if (moved) state.loadedAt = Date.now() / 1000;
  draw();
  if (moved && event) {
    scrollTo(0, 0);
    if (document.activeElement === document.body) main.querySelector("h1").focus();
  }
  refresh();
}

function loadAfterTyping() {
  state.route = currentRoute();
  lastRequest += 1; // a response to the previous text is obsolete
  clearTimeout(timer);
  timer = setTimeout(refresh, TYPING_DELAY_MS);
  draw();
}

function togglePause() {
  state.paused = !state.paused;
  clearTimeout(timer);
  draw();
  if (!state.paused) refresh();
}

function draw() {
  const { route, error } = state;
  const freshness = freshnessOf(state);
  const { lapse } = freshness;
  const data = withLapse(state.data, lapse);
  const island = data?.island;
  const title = island?.name ?? route.island ?? "Islands";
  const health = HEALTH[lapse ?? island?.health];
  const restoreFocus = rememberFocus();
  drawnLapse = lapse;
  document.title = [title, health?.word, "paxos_ray"].filter(Boolean).join(" · ");
  update(document.getElementById("bar"), bar(freshness));
  update(
    main,
    html(
      "div",
      { class: "heading", "data-key": "heading" },
      html("h1", { tabindex: -1 }, html("bdi", {}, title)),
      island && (viewOf(route) !== overview || island.is_embedded) && healthBadge(island.health),
      island && html("p", { class: "muted" }, island.summary),
      route.island && tabs(route),
    ),
    html(
      "div",
      { role: "alert", "data-key": "problem" },
      lapseNotice(freshness, island, health?.tone),
    ),
    html(
      "div",
      {
        class: lapse ? "view outdated" : "view",
        "data-key": placeOf(route),
        "aria-busy": String(!data && !error),
      },
      data ? content(data, route) : !error && html("p", {}, "Loading…"),
    ),
  );
  restoreFocus();
  for (const field of main.querySelectorAll("input")) {
    const text = route[field.name] ?? "";
    if (field.value !== text) field.value = text;
  }
}

function content(data, route) {
  if (data.problem === undefined) return viewOf(route).draw(data, route, draw);
  return data.problem ? html("p", { class: "card" }, `Not found: ${data.problem}`) : null;
}

function bar({ lapse, time }) {
  const { paused } = state;
  const { tone, word } = HEALTH[lapse] ?? { tone: "good", word: "Live" };
  const all = href({ view: "islands" });
  return [
    html("a", { class: "brand", href: all }, "paxos_ray"),
    html("a", { href: all }, "All islands"),
    html(
      "span",
      { class: `freshness ${tone}` },
      word,
      time && lapse !== "stopped" && html("time", {}, clock(time)),
    ),
    html("button", { type: "button", onclick: togglePause }, paused ? "Resume" : "Pause"),
  ];
}

function tabs({ island, view: shown = "" }) {
  const links = Object.entries(TABS).map(([view, label]) => {
    const isShown = view === (shown === "messages" ? "objects" : shown);
    return html("a", { href: href({ island, view }), "aria-current": isShown && "page" }, label);
  });
  return html("nav", { class: "tabs", "aria-label": "Island views" }, links);
}

addEventListener("hashchange", navigate);
addEventListener("typed", loadAfterTyping);
addEventListener("acted", refresh);
document.addEventListener("visibilitychange", () => {
  draw();
  if (!state.paused && !document.hidden) refresh();
});
// A request that hangs never leads to a redraw.
setInterval(() => freshnessOf(state).lapse === drawnLapse || draw(), REFRESH_INTERVAL_MS / 2);
addEventListener("keydown", (event) => {
  if (document.querySelector("dialog") || event.target.matches("input")) return;
  const field = main.querySelector("input");
  if (event.key !== "/" || !field || event.ctrlKey || event.metaKey) return;
  event.preventDefault();
  field.focus();
});
navigate();
