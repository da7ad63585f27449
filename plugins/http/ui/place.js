// What the page shows is in its URL: #VIEW/NAME?member=MEMBER&instance=ID, or #events?event=ID. A URL never changes anything.

import { h } from "./dom.js";

/** Return the parts of the page's URL; those that it lacks are empty. */
export function here() {
  const [, view, name, query] = /^#?([^/?]*)\/?([^?]*)\??(.*)$/s.exec(location.hash);
  const options = new URLSearchParams(query);
  const [member, instance, event] = ["member", "instance", "event"].map((key) => options.get(key) ?? "");
  const place = { view, name: decoded(name), member, instance, event };
  return view === "members" ? { ...place, name: "", member: place.name } : place;
}

/** Return the URL of a view. `name` narrows the view; `member`, `instance` and `event` open a dialog above it. */
export function href({ view, name = "", member = "", instance = "", event = "" }) {
  if (view === "members") [name, member] = [member, ""];
  const query = new URLSearchParams(Object.entries({ member, instance, event }).filter(([, value]) => value));
  return `#${view}${name && `/${encodeURIComponent(name)}`}${query.size ? `?${query}` : ""}`;
}

export function go(place) {
  location.hash = href(place);
}

export const link = (place, ...text) => h("a", { href: href(place) }, text);

function decoded(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text; // typed by hand, with a bare %
  }
}
