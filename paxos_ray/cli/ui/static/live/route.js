// The view that is shown is in the fragment of the URL: #island=shop&view=objects&search=cart.

/** The parameters of the present view. */
export function currentRoute() {
  return Object.fromEntries(new URLSearchParams(location.hash.slice(1)));
}

/** The link to the view with these parameters. Empty ones are left out. */
export function href(route) {
  return `#${new URLSearchParams(Object.entries(route).filter(([, value]) => value))}`;
}

/** Show another view, without a new step in the browser's history. */
export function replaceRoute(route) {
  location.replace(href(route));
}
