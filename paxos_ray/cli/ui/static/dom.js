// Creates elements and updates the page in place. Strings become text nodes and are never parsed.

const SVG = "http://www.w3.org/2000/svg";
const handlerNames = new WeakMap();

/**
 * Create an HTML element.
 *
 * Attributes that are null, undefined or false are omitted, as are such children. Children
 * may be nested in arrays. A function, as in `onclick`, becomes a handler. `style` is an object of
 * CSS properties, because the Content Security Policy forbids the attribute.
 */
export function html(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/** Create an SVG element. Takes the same arguments as `html`. */
export function svg(tag, attributes = {}, ...children) {
  return fill(document.createElementNS(SVG, tag), attributes, children);
}

/**
 * Update the contents of `parent` to match `children`, changing only the nodes that differ.
 *
 * This preserves focus, scroll positions, selections, typed text and open `details`. Elements are
 * matched by `data-key` if they have one, otherwise by order. A handler must get its element from
 * the event, because the element it was created with may be discarded.
 */
export function update(parent, ...children) {
  const wanted = nodesOf(children);
  const unused = Map.groupBy(parent.childNodes, identity);
  const matches = wanted.map((node) => unused.get(identity(node))?.shift());
  // Remove nodes first so that the remaining ones do not have to move and lose focus.
  for (const node of [...unused.values()].flat()) node.remove();
  wanted.forEach((node, index) => {
    const kept = matches[index];
    if (kept) copy(node, kept);
    const present = parent.childNodes[index] ?? null;
    if (present !== kept) parent.insertBefore(kept ?? node, present);
  });
}

/** Return a function that refocuses the focused element, or its nearest remaining container. */
export function rememberFocus() {
  const path = [];
  for (let each = document.activeElement; each; each = each.parentElement?.closest("[tabindex]")) {
    path.push(each);
  }
  return () => {
    if (document.activeElement !== document.body) return;
    path.find((each) => each.isConnected)?.focus({ preventScroll: true });
  };
}

function isPresent(value) {
  return value !== null && value !== undefined && value !== false;
}

function nodesOf(children) {
  return children
    .flat(Number.POSITIVE_INFINITY)
    .filter(isPresent)
    .map((child) => (child instanceof Node ? child : document.createTextNode(child)));
}

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") {
      element[name] = value;
      handlerNames.set(element, [...(handlerNames.get(element) ?? []), name]);
    } else if (name === "style") {
      for (const [property, setting] of Object.entries(value)) {
        element.style.setProperty(property, setting);
      }
    } else if (isPresent(value)) {
      element.setAttribute(name, value === true ? "" : value);
    }
  }
  element.append(...nodesOf(children));
  return element;
}

function identity(node) {
  return `${node.nodeName} ${node.dataset?.key ?? ""}`;
}

function copy(source, target) {
  if (!(source instanceof Element)) {
    if (target.data !== source.data) target.data = source.data;
    return;
  }
  for (const name of target.getAttributeNames()) {
    if (name !== "open" && !source.hasAttribute(name)) target.removeAttribute(name);
  }
  for (const { name, value } of source.attributes) {
    if (target.getAttribute(name) === value) continue;
    if (name === "style") target.style.cssText = value;
    else target.setAttribute(name, value);
  }
  const names = handlerNames.get(source) ?? [];
  for (const name of [...(handlerNames.get(target) ?? []), ...names]) target[name] = source[name];
  handlerNames.set(target, names);
  update(target, [...source.childNodes]);
}
