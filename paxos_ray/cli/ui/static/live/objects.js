// Object and run lists, and their detail sheets. The server supplies the facts and tables.

import { ask } from "../api.js";
import { html } from "../dom.js";
import { actionButton, actionButtons, commandList } from "./actions.js";
import { number } from "./format.js";
import { cursorLinks, skipButton } from "./paging.js";
import { editRoute, href } from "./route.js";
import { prose } from "./symbols.js";
import { timelineCard } from "./timeline.js";

const FOLDED_LENGTH = 140;
const LONG_WORD = /\S{25}/;
const FRAGILE_WORD = /(\S{25,}|\S+-\S+)/; // browsers break after a hyphen
const QUOTED = /('(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*")/;
const RIGHT_TO_LEFT = /[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufeff]/;
const RUN_FIELDS = [
  "id",
  "tenant",
  "tags",
  "actor",
  "method",
  "since",
  "until",
  "ended_since",
  "ended_until",
];

/** The URL fragment that the unfinished edit of a field has led to. */
let typedHash = null;

export const objectsView = {
  load({ island, search = "", kind = "", from = "" }) {
    return ask("objects", { island, search, kind, start: from });
  },

  draw({ kinds, table: objects, messages }, route) {
    const total = kinds.reduce((sum, [, , size]) => sum + size, 0);
    const link = href({ island: route.island, view: "messages" });
    return [
      table(objects, route, filter("Kinds", [["", "all", total], ...kinds], route, "kind", "from")),
      messages && html("p", {}, html("a", { href: link }, "Messages to objects"), `: ${messages}`),
    ];
  },
};

export const runsView = {
  load({ island, object = "", before = 0, choice = "", ...rest }) {
    return ask("runs", { island, object, before, choice, ...typedIn(rest) });
  },

  /** The first group can change, so the URL must name the one that is shown. */
  redirect({ group }, route) {
    return group && !route.object && { ...route, object: group };
  },

  draw({ groups, group, tables }, route) {
    const place = { island: route.island, view: "runs", object: group };
    const none = "There are no runs. Start a workflow to create one.";
    return [
      groups.length > 0 &&
        html(
          "div",
          { class: "trail" },
          "Group",
          filter("Groups", groups, place, "object", "before"),
        ),
      tables.length > 0 ? cardsOf(tables, route) : html("p", { class: "card muted" }, none),
    ];
  },
};

export const sheetView = {
  load({ island, object = "", key, collection = "", run = "", ...rest }) {
    const { search = "", from: start = "", dead = 0, before = 0, choice = "" } = rest;
    const part = key !== undefined && { key, collection, run };
    const typed = typedIn(rest);
    return ask("sheet", { island, object, search, start, dead, before, choice, ...part, ...typed });
  },

  draw({ sheet: { title, kind, facts, tables, timeline, offers }, parent, commands }, route) {
    const isRun = route.view === "runs";
    const list = { island: route.island, view: isRun ? "runs" : "objects" };
    const up = (label, link) => [html("a", { href: href(link) }, html("bdi", {}, label)), " / "];
    const cards = cardsOf(tables, route, commands);
    if (timeline) {
      const filters = filter("Rows", timeline.choices, route, "choice", "from");
      const search = searchField("Search by name or label", route);
      cards.splice(2, 0, timelineCard(timeline, route, search, filters));
    }
    if (commands && offers.length > 0) {
      const content = [html("h2", {}, "Commands"), commandList(offers, commands, route)];
      cards.splice(1, 0, html("section", { class: "card", "data-key": "Commands" }, content));
    }
    return [
      html(
        "nav",
        { class: "trail", "aria-label": "Path", tabindex: -1 },
        up(isRun ? "Runs" : "Objects", list),
        parent && up(parent, { ...list, object: route.object }),
        html("h2", {}, html("bdi", {}, title)),
        kind && html("span", { class: "badge accent" }, kind),
        !commands && actionButtons(offers, route),
      ),
      html(
        "dl",
        { class: "card facts" },
        Object.entries(facts).map(([label, value]) =>
          html("div", {}, html("dt", {}, label), html("dd", {}, value)),
        ),
      ),
      cards,
    ];
  },
};

/** The values of the run search fields. */
function typedIn(route) {
  return Object.fromEntries(RUN_FIELDS.map((name) => [name, route[name] ?? ""]));
}

function cardsOf(tables, route, commands) {
  return tables.map((each) =>
    table(each, route, filter(each.title, each.choices, route, "choice", each.cursor), commands),
  );
}

/** A field for the `search` parameter. */
export function searchField(label, route) {
  return input("search", "from", route, { placeholder: label, "aria-label": label });
}

function filterFields({ title, fields, cursor }, route) {
  const labels = fields.map(([name, label, placeholder]) =>
    html("label", {}, label, input(name, cursor, route, { placeholder })),
  );
  const attributes = { class: "fields", "aria-label": `Search: ${title}` };
  return labels.length > 0 && html("search", attributes, labels);
}

/** A field that sets the parameter `name` as the user types. Back undoes a whole edit. */
function input(name, cursor, route, attributes) {
  const oninput = ({ target }) => {
    editRoute({ [name]: target.value, [cursor]: "" }, location.hash !== typedHash);
    typedHash = location.hash;
  };
  const onchange = () => {
    typedHash = null;
  };
  const common = { type: "search", dir: "auto", spellcheck: "false", autocomplete: "off" };
  return html("input", { ...common, name, value: route[name], oninput, onchange, ...attributes });
}

/** Links that set a parameter to one of the choices and return to the first page. */
function filter(name, choices, route, parameter, cursor) {
  const links = choices.map(([value, label, size]) => {
    const link = href({ ...route, [parameter]: value, [cursor]: "" });
    const current = value === (route[parameter] ?? "") && "true";
    const attributes = { href: link, "aria-current": current, "data-key": value };
    const count = size !== null && html("span", { class: "muted" }, ` ${number(size)}`);
    return html("a", attributes, label, count);
  });
  return links.length > 0 && html("nav", { class: "choices", "aria-label": name }, links);
}

/** A table's card, with `filters` above its rows. Only a read-only page has `commands`. */
export function table(content, route, filters, commands) {
  const { title, columns, rows, empty, note, search, offers } = content;
  const draw = (item) =>
    item.offer
      ? actionButton(item.offer, route, commands ? "Show command…" : undefined)
      : cell(item, route);
  const head = columns.map((column) => html("th", { scope: "col" }, column));
  const body = rows.map((row) =>
    html(
      "tr",
      { "data-key": JSON.stringify(row[0]) },
      row.map((each, index) => html("td", { "data-label": columns[index] }, draw(each))),
    ),
  );
  const parts = [html("thead", {}, html("tr", {}, head)), html("tbody", {}, body)];
  return html(
    "section",
    { class: "card", "data-key": title, tabindex: -1 },
    html(
      "header",
      {},
      html("h2", {}, title),
      search ? searchField(search, route) : null,
      !commands && actionButtons(offers, route),
    ),
    filterFields(content, route),
    filters,
    note ? html("p", { class: "muted note" }, prose(note)) : null,
    skipButton(rows),
    rows.length > 0
      ? html("div", { class: "scrolling" }, html("table", {}, parts))
      : html("p", { class: "muted" }, empty),
    cursorLinks(content, route),
    commands && commandList(offers, commands, route),
  );
}

/** Render a cell sent by the server. */
export function cell(content, { island }) {
  if (typeof content === "string") return html("bdi", {}, breakable(content));
  const { text, link, code, summary, whole, tone } = content;
  if (tone) return html("span", { class: `badge ${tone}` }, text);
  if (link) {
    const target = href({ island, view: link.run || link.choice ? "runs" : "objects", ...link });
    return html("a", { href: target }, html("bdi", {}, breakable(text)));
  }
  if (whole || (code.length <= FOLDED_LENGTH && !summary)) return html("code", {}, inOrder(code));
  const beginning = [...(summary ?? code)].slice(0, FOLDED_LENGTH).join("");
  return html(
    "details",
    {},
    html("summary", {}, html("code", {}, inOrder(beginning), beginning !== summary && "…")),
    html("pre", {}, inOrder(code)),
  );
}

/** Isolate each right-to-left string in a value, so that list items are not reordered. */
function inOrder(code) {
  if (!RIGHT_TO_LEFT.test(code)) return breakable(code);
  const parts = code.split(QUOTED).map(breakable);
  return parts.flatMap((part, index) => (index % 2 ? html("bdi", {}, part) : part));
}

/** Allow breaks only inside long words: `order=39` must not read as `order=3`. */
function breakable(text) {
  const word = (part) => html("span", { class: LONG_WORD.test(part) ? "long" : "whole" }, part);
  const parts = text.split(FRAGILE_WORD).map((part, index) => (index % 2 ? word(part) : part));
  return parts.filter(Boolean);
}
