// Bisection in sorted arrays.

/** The first index from which `predicate` holds; the length if it never does. */
export function firstIndex(items, predicate) {
  let low = 0;
  let high = items.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (predicate(items[middle])) high = middle;
    else low = middle + 1;
  }
  return low;
}

/** The last item whose time `at` is not after this one. */
export function itemAt(items, at) {
  return items[firstIndex(items, (item) => item.at > at) - 1];
}
