// Calls the server's JSON endpoints, using the token from the page's URL.

const token = new URLSearchParams(location.search).get("token") ?? "";

const TIMEOUT_MS = 45_000; // longer than the server waits for an action

/** The server did not respond or no longer accepts this page's token. */
export class Disconnected extends Error {}

/** Fetch an endpoint's response. Throws `Disconnected` or an `Error` with the server's message. */
export function ask(path, parameters = {}) {
  return request(`${path}?${new URLSearchParams({ ...parameters, token })}`);
}

/** POST to an endpoint and return its response. Throws the same errors as `ask`. */
export function post(path, parameters) {
  return request(path, {
    method: "POST",
    headers: { Authorization: `Bearer ${token}`, "Content-Type": "application/json" },
    referrerPolicy: "origin", // with the page's "no-referrer", a browser may send `Origin: null`
    body: JSON.stringify(parameters),
  });
}

async function request(url, options) {
  let response;
  let reply;
  try {
    response = await fetch(url, { ...options, signal: AbortSignal.timeout(TIMEOUT_MS) });
    reply = await response.json();
  } catch {
    throw new Disconnected("paxos-ray ui is not responding");
  }
  if (response.status === 403) throw new Disconnected(reply.error);
  if (!response.ok) throw new Error(reply.error);
  return reply;
}
