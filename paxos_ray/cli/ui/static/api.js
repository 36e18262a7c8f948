// Calls the JSON endpoints of the server, with the token from the page's address.

const token = new URLSearchParams(location.search).get("token") ?? "";

/** The server has not answered at all, or no longer accepts this page's token. */
export class Disconnected extends Error {}

/** The reply of an endpoint. Throws `Disconnected`, or an `Error` with the server's message. */
export async function ask(path, parameters = {}) {
  const query = new URLSearchParams({ ...parameters, token });
  let response;
  let reply;
  try {
    response = await fetch(`${path}?${query}`);
    reply = await response.json();
  } catch {
    throw new Disconnected("paxos-ray ui does not answer");
  }
  if (response.status === 403) throw new Disconnected(reply.error);
  if (!response.ok) throw new Error(reply.error);
  return reply;
}
