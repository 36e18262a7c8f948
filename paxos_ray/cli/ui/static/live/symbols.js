// Icons and badges. Each state has a shape and a label, so nothing relies on color alone.

import { html, svg } from "../dom.js";

const RING = "M3 12a9 9 0 1 0 18 0a9 9 0 1 0-18 0";
const SHIELD = "M12 3l7.5 2.5v6c0 4.5-3 7.8-7.5 9.5c-4.5-1.7-7.5-5-7.5-9.5v-6z";
const PATHS = {
  arrow: "M4 12h15m-5-5l5 5l-5 5",
  check: `${RING}M8 12.3l2.8 2.7l5.2-5.5`,
  cross: "M7 7l10 10M17 7L7 17",
  crown: "M5.5 17.5L4 8l4.8 3.5L12 6l3.2 5.5L20 8l-1.5 9.5z",
  dot: "M9.5 12a2.5 2.5 0 1 0 5 0a2.5 2.5 0 1 0-5 0",
  eye: "M3 12c4.5-8 13.5-8 18 0c-4.5 8-13.5 8-18 0M10 12a2 2 0 1 0 4 0a2 2 0 1 0-4 0",
  host: "M12 3.5l7.5 4v9l-7.5 4l-7.5-4v-9zM4.5 7.5l7.5 4l7.5-4M12 11.5v9",
  info: `${RING}M12 11v5M12 7.8v.1`,
  lock: "M6 11h12v9H6zM8.5 11V8a3.5 3.5 0 0 1 7 0v3",
  node: "M4 5h16v6H4zM4 13h16v6H4zM7.5 8h.1M7.5 16h.1",
  off: "M12 3.5v8M7 6.5a7.5 7.5 0 1 0 10 0",
  question: `${RING}M9.5 9.7a2.5 2.5 0 1 1 3.7 2.2c-.8.5-1.2.9-1.2 1.6M12 16.6v.1`,
  safe: `${SHIELD}M8.7 12l2.4 2.3l4.2-4.5`,
  stop: "M8.3 3h7.4L21 8.3v7.4L15.7 21H8.3L3 15.7V8.3zM9 9l6 6M15 9l-6 6",
  unsafe: `${SHIELD}M12 8v4.5M12 15.7v.1`,
  vote: "M6 12.5l4 4l8-9",
  warning: "M12 4l9.5 16h-19zM12 10.5v4M12 17.3v.1",
};

export const HEALTH = {
  healthy: { word: "Healthy", tone: "good", shape: "check" },
  degraded: { word: "Degraded", tone: "warning", shape: "warning" },
  down: { word: "Down", tone: "bad", shape: "stop" },
  unknown: { word: "No response", tone: "warning", shape: "question" },
  waiting: { word: "Connecting", tone: "neutral", shape: "question" },
  locked: { word: "No access", tone: "neutral", shape: "lock" },
  ended: { word: "Shut down", tone: "neutral", shape: "off" },
  stopped: { word: "No program", tone: "bad", shape: "off" },
  stale: { word: "Stale", tone: "bad", shape: "question" },
  paused: { word: "Paused", tone: "neutral", shape: "question" },
};

export const SEVERITY = {
  info: { tone: "neutral", shape: "dot" },
  warning: { tone: "warning", shape: "warning" },
  error: { tone: "bad", shape: "stop" },
};

export function icon(shape) {
  const attributes = { class: "icon", viewBox: "0 0 24 24", "aria-hidden": "true" };
  return svg("svg", attributes, svg("path", { d: PATHS[shape] }));
}

export function healthBadge(health) {
  const { word, tone, shape } = HEALTH[health];
  return html("span", { class: `badge ${tone}` }, icon(shape), word);
}

/** An incident's number, which is the same in the overview, charts and events. */
export function incidentNumber({ number, severity }) {
  const label = html("span", { class: "screen-reader-only" }, "Incident ");
  return html("span", { class: `incident-number ${SEVERITY[severity].tone}` }, label, number);
}

/** Render a sentence from the server, in which commands are enclosed in backticks. */
export function prose(text) {
  return text.split(/`([^`]+)`/).map((part, index) => (index % 2 ? html("code", {}, part) : part));
}

/** A line that reports a problem or a note. */
export function notice(tone, ...content) {
  const shape = { neutral: "info", good: "check" }[tone] ?? "warning";
  return html("p", { class: `notice ${tone}` }, icon(shape), html("span", {}, content));
}
