// What has happened since the page was opened, and before as far as this node remembers.

import { age, clock, h, inNextFrame } from "./dom.js";

const WORDS = {
  "member-join": "joined", "member-leave": "left", "member-failed": "failed",
  "member-reap": "was forgotten",
};
const NAMES_MAX = 8;

export class EventTimeline extends HTMLElement {
  #store;
  #draw = inNextFrame(() => this.#drawNow());

  setUp(store) {
    this.#store = store;
    this.list = h("ol", { class: "events" });
    this.empty = h("p", { class: "empty" }, "Nothing has happened yet. Changes appear here.");
    this.append(this.list, this.empty);
    store.addEventListener("change", this.#draw);
    setInterval(this.#draw, 10_000);
  }

  #drawNow() {
    if (this.hidden) return;
    const { events } = this.#store;
    this.empty.hidden = events.length > 0;
    this.list.replaceChildren(
      ...events.map((event) =>
        h("li", { class: `${event.kind} ${worstOf(event.changes)}` },
          h("time", { datetime: event.time, title: clock(event.time) }, `${age(event.time)} ago`),
          h("span", {}, described(event)))),
    );
  }
}

/** Return an event as a sentence. */
function described(event) {
  if (event.changes) {
    const shown = Map.groupBy(event.changes.slice(0, NAMES_MAX), ({ member }) => member);
    const text = [...shown].map(([member, changes]) => `${member}: ${changes.map(difference).join(", ")}`).join("; ");
    return event.changes.length > NAMES_MAX ? `${text}, and more` : text;
  }
  if (event.members) {
    const names = event.members.map((member) => member.name);
    const more = names.length - NAMES_MAX;
    const shown = more > 0 ? [...names.slice(0, NAMES_MAX), `${more} more`] : names;
    const verb = event.kind === "member-reap" && names.length > 1 ? "were forgotten" : WORDS[event.kind];
    return `${shown.join(", ")} ${verb}`;
  }
  const payload = event.payload ? `: ${event.payload}` : "";
  const source = event.source ? ` from ${event.source}` : "";
  return `${event.kind === "query" ? "query" : "event"} ${event.name}${source}${payload}`;
}

function difference({ kind, name, before, after }) {
  if (after === null) return `${kind} ${name} removed`;
  if (before === null) return kind === "tag" ? `tag ${name}=${after} added` : `${kind} ${name} added (${after})`;
  return before === after ? `${kind} ${name} redefined` : `${kind} ${name} ${before} → ${after}`;
}

/** Return the worst health that these changes have led to, if any. */
const worstOf = (changes = []) =>
  ["critical", "warning", "maint", "passing"].find((health) =>
    changes.some(({ kind, name, after }) => after === health && (kind === "instance" || name === "health"))) ?? "";

customElements.define("event-timeline", EventTimeline);
