// Builds elements. Strings from the cluster become text nodes, never markup.

/** Return an element: h("a", {href: "x", onclick: f}, "text", other). */
export function h(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  set(element, attributes);
  element.append(...children.flat(Infinity).filter((child) => child != null && child !== false));
  return element;
}

/** Return an SVG element. */
export function svg(tag, attributes = {}, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  set(element, attributes);
  element.append(...children);
  return element;
}

function set(element, attributes) {
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (value === true) element.setAttribute(name, "");
    else if (value != null && value !== false) element.setAttribute(name, value);
  }
}

/** Return a dot in the colour of a status or a health. */
export const dot = (state) => h("span", { class: `status ${state}`, title: state, "aria-hidden": "true" });

/** Return tags as small labels. */
export const tagList = (tags) =>
  Object.entries(tags).map(([name, value]) => h("span", { class: "tag" }, h("b", {}, name), value));

/** Return names with their values as a list. */
export const facts = (values) =>
  h("dl", {}, Object.entries(values).map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]));

const NAMES_MAX = 8;

/** Return the first names of a list, each as `shown` returns it, and how many follow. */
export const some = (names, shown = String) => [
  names.slice(0, NAMES_MAX).map((name, place) => [place ? ", " : "", shown(name)]),
  names.length > NAMES_MAX ? ` and ${names.length - NAMES_MAX} more` : "",
].flat(2);

/** Return "1 error" or "2 errors". */
export const counted = (count, noun) => `${count} ${noun}${count === 1 ? "" : "s"}`;

/** Let an element have these children. Those that stay are not touched, so the browser keeps their layout. */
export function setChildren(parent, children) {
  const wanted = new Set(children);
  for (const child of [...parent.children]) if (!wanted.has(child)) child.remove();
  children.forEach((child, place) => {
    if (parent.children[place] !== child) parent.insertBefore(child, parent.children[place] ?? null);
  });
}

/**
 * Make a node equal to a fresh one, and return it. Only what differs is touched, so the user's focus and
 * selection stay. Listeners are not copied. Without a node that can be kept, return the fresh one.
 */
export function patched(node, fresh) {
  if (node?.nodeName !== fresh.nodeName) return fresh;
  if (node.isEqualNode(fresh)) return node;
  if (node.nodeType === Node.TEXT_NODE) {
    node.data = fresh.data;
    return node;
  }
  for (const name of node.getAttributeNames()) if (!fresh.hasAttribute(name)) node.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  const [children, wanted] = [[...node.childNodes], [...fresh.childNodes]];
  wanted.forEach((each, place) => {
    const child = patched(children[place], each);
    if (!children[place]) node.append(child);
    else if (child !== children[place]) children[place].replaceWith(child);
  });
  for (const child of children.slice(wanted.length)) child.remove();
  return node;
}

/** Return a function that makes keys unique: it appends how often it has got each before. */
export function numbering() {
  const counts = new Map();
  return (key) => {
    counts.set(key, (counts.get(key) ?? 0) + 1);
    return `${key} ${counts.get(key)}`;
  };
}

/** Call `draw` at most once in each animation frame, however often the result is called. */
export function inNextFrame(draw) {
  let isPlanned = false;
  return () => {
    if (isPlanned) return;
    isPlanned = true;
    requestAnimationFrame(() => {
      isPlanned = false;
      draw();
    });
  };
}

const UNITS = [["days", 86400], ["h", 3600], ["min", 60], ["s", 1]];

/** Return the time since then in its largest unit, "3 min"; an empty string if it is unknown. */
export function age(time, now = Date.now()) {
  if (!time) return "";
  const seconds = Math.max(1, (now - Date.parse(time)) / 1000);
  const [unit, size] = UNITS.find(([, size]) => seconds >= size);
  const count = Math.floor(seconds / size);
  return `${count} ${count === 1 && unit === "days" ? "day" : unit}`;
}

/** Return a local date and time for people. */
export function clock(time) {
  return time ? new Date(time).toLocaleString() : "since before this node started";
}
