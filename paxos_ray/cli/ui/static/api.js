// Calls the JSON endpoints of the server, with the token from the page's address.

const token = new URLSearchParams(location.search).get("token") ?? "";

/** The server has not answered at all, or no longer accepts this page's token. */
export class Disconnected extends Error {}

/** The reply of an endpoint. Throws `Disconnected`, or an `Error` with the server's message. */
export function ask(path, parameters = {}) {
  return request(`${path}?${new URLSearchParams({ ...parameters, token })}`);
}

/** The reply of a POST endpoint. Throws the same errors as `ask`. */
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
    response = await fetch(url, options);
    reply = await response.json();
  } catch {
    throw new Disconnected("paxos-ray ui does not answer");
  }
  if (response.status === 403) throw new Disconnected(reply.error);
  if (!response.ok) throw new Error(reply.error);
  return reply;
}
