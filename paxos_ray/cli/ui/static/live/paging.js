// The navigation around a long list: links to its pages, and a way to skip its rows.

import { html } from "../dom.js";
import { href } from "./route.js";

const MAX_UNSKIPPED_ROWS = 5;

/** The links to other pages, from pairs of a label and a route. */
export function pageLinks(title, pages, onleave) {
  const links = pages.filter(Boolean).map(([label, route]) => {
    const onclick = ({ target }) => {
      onleave?.(label, route);
      target.closest("section").scrollIntoView();
    };
    return html("a", { href: href(route), "data-key": label, onclick }, label);
  });
  const attributes = { class: "pages", "data-key": "pages", tabindex: -1 };
  if (links.length === 0) return html("div", attributes); // the target of `skipButton`
  return html("nav", { ...attributes, "aria-label": `Pages: ${title}` }, links);
}

/** A table's page links. Cursors only lead forward, so the tab remembers the way back. */
export function cursorLinks({ title, cursor, next }, route) {
  const start = route[cursor] ?? "";
  const at = (value) => ({ ...route, [cursor]: value });
  const entry = (target) => `${cursor} before ${href(target)}`;
  const previous = sessionStorage.getItem(entry(route));
  const pages = [
    start && ["First page", at("")],
    start && previous !== null && ["Previous page", at(previous)],
    next && ["Next page", at(next)],
  ];
  return pageLinks(title, pages, (label, target) => {
    if (label === "Next page" && next !== start) sessionStorage.setItem(entry(target), start);
  });
}

/** A button, visible only with the focus, that moves the focus past the card's rows. */
export function skipButton(rows) {
  const onclick = ({ target }) => target.closest("section").querySelector(".pages").focus();
  const attributes = { type: "button", class: "skip", onclick };
  return rows.length > MAX_UNSKIPPED_ROWS && html("button", attributes, "Skip the list");
}
