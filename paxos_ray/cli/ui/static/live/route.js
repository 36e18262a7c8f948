// The current view is stored in the URL fragment: #island=shop&view=objects&search=cart.

/** Return the current view's parameters. */
export function currentRoute() {
  return Object.fromEntries(new URLSearchParams(location.hash.slice(1)));
}

/** Build a link to the view with these parameters, omitting empty ones. A map key may be empty. */
export function href(route) {
  const isSet = ([name, value]) => value || (name === "key" && value === "");
  return `#${new URLSearchParams(Object.entries(route).filter(isSet))}`;
}

/** Set parameters as the user types. The page is redrawn at once, so its links include them. */
export function editRoute(parameters, isNewEntry) {
  const url = href({ ...currentRoute(), ...parameters });
  history[isNewEntry ? "pushState" : "replaceState"](null, "", url);
  dispatchEvent(new Event("typed"));
}
