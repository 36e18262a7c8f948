// Decides whether a view is live. The bar, the tab title, the badges and the dimming all follow it.

import { Disconnected } from "../api.js";
import { html } from "../dom.js";
import { clock } from "./format.js";
import { notice, prose } from "./symbols.js";

/** Data is stale at this age, even if the request for newer data has not failed yet. */
export const STALE_S = 5;

/** The kinds of health that only a running, responsive island has. */
export const RUNNING = ["healthy", "degraded", "down"];

/**
 * Assess the last response, which arrived at `loadedAt`.
 *
 * `lapse` is the key in `HEALTH` that says why the view is not live, if it is not. `time` is when
 * the island last reported its health, which can be well before the response.
 */
export function freshnessOf({ data, error, loadedAt, paused }) {
  const island = data?.island;
  const running = data?.islands?.filter(({ health }) => RUNNING.includes(health)) ?? [];
  const times = running.map((each) => each.seen_at);
  const time = island ? island.seen_at : data && Math.min(loadedAt, ...times);
  // Reads from an island that is known to be unresponsive are always late.
  const isLate = Date.now() / 1000 - loadedAt > STALE_S && island?.health !== "unknown";
  const lapsed = (lapse, reason) => ({ lapse, reason, time });
  if (paused || document.hidden) return lapsed("paused", "This page is paused.");
  if (error) {
    const lead = error instanceof Disconnected ? "No connection" : "Cannot load this view";
    return lapsed("stale", `${lead}: ${error.message.replace(/\.?$/, ".")}`);
  }
  if (isLate) return lapsed("stale", "The island or `paxos-ray ui` is not responding.");
  if (!data) return lapsed("waiting", "");
  if (island && !RUNNING.includes(island.health)) return lapsed(island.health, island.reason);
  if (island?.age_s > STALE_S) return lapsed("stale", "The island has not responded recently.");
  return { time };
}

/** If the island could not be read, keep the previous content and its time under the new health. */
export function withLastContent(data, previous) {
  if (data.problem !== "" || !previous) return data;
  return { ...previous, island: { ...data.island, seen_at: previous.island.seen_at } };
}

/** Return the data with its islands' health replaced by the lapse, if there is one. */
export function withLapse(data, lapse) {
  if (!data || !lapse || lapse === data.island?.health) return data;
  const mark = (island) => ({ ...island, health: lapse, reason: `Last known: ${island.reason}` });
  return { ...data, island: data.island && mark(data.island), islands: data.islands?.map(mark) };
}

/** The notice that says why a view is not live and how old it is. */
export function lapseNotice({ lapse, reason, time }, island, tone) {
  const seen = island?.running_at
    ? ` It was last seen running at ${clock(island.running_at)}.`
    : "";
  const age = time ? ` Showing data as of ${clock(time)}.` : "";
  const rest = lapse === "stopped" ? `${seen} Showing its stored state.` : age;
  return reason ? notice(tone, html("strong", {}, prose(reason)), rest) : null;
}
