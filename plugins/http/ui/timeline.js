// This node's history, together with the user events and queries that it remembers.

import { get } from "./api.js";
import { age, clock, h, inNextFrame } from "./dom.js";
import { here, link } from "./place.js";

const STYLES = { join: "member-join", failed: "member-failed", leave: "member-leave", reap: "member-reap" };
const ENTRIES_MAX = 500;
const READ_GAP = 500; // milliseconds
const REFRESH = 5000; // checks and owners change without an event

export class EventTimeline extends HTMLElement {
  #store;
  #entries = [];
  #member = ""; // whose entries are shown; empty: everybody's
  #error = "";
  #isReading = false;
  #isOutdated = false;
  #draw = inNextFrame(() => this.#drawNow());

  setUp(store) {
    this.#store = store;
    this.list = h("ol", { class: "events" });
    this.empty = h("p", { class: "empty" });
    this.search = h("input", {
      type: "search", placeholder: "Any words, such as web critical", "aria-label": "Filter events",
      autocomplete: "off", spellcheck: "false", oninput: this.#draw,
    });
    this.scope = h("span", { class: "scope" });
    this.append(h("div", { class: "tools" }, this.search, this.scope), this.empty, this.list);
    store.addEventListener("change", () => this.#read());
    setInterval(() => document.hidden || this.#read(), REFRESH);
  }

  /** Take the chosen member from the URL. */
  refresh() {
    const { name } = here();
    if (name === this.#member) return;
    [this.#member, this.#entries] = [name, []];
    this.scope.replaceChildren(...(name ? [`Only ${name}. `, link({ view: "events" }, "Show all")] : []));
  }

  async #read() {
    this.#isOutdated = true;
    if (this.#isReading) return;
    this.#isReading = true;
    while (this.#isOutdated && !this.hidden) {
      this.#isOutdated = false;
      try {
        const query = new URLSearchParams({ limit: ENTRIES_MAX, member: this.#member });
        this.#entries = (await get(`v1/history?${query}`)).entries.reverse();
        this.#error = "";
      } catch (error) {
        this.#error = error.message;
      }
      this.#draw();
      await new Promise((resolve) => setTimeout(resolve, READ_GAP));
    }
    this.#isReading = false;
  }

  #drawNow() {
    const wanted = this.search.value.toLowerCase().split(/\s+/).filter(Boolean);
    const events = this.#member ? [] : this.#store.events;
    const lines = [
      ...this.#entries.map(({ time, kind, member, text }) => ({ time, style: STYLES[kind] ?? worstIn(text), member, text })),
      ...events.map((event) => ({ time: event.time, style: event.kind, member: "", text: described(event) })),
    ]
      .filter(({ member, text }) => wanted.every((word) => `${member}: ${text}`.toLowerCase().includes(word)))
      .sort((a, b) => Date.parse(b.time) - Date.parse(a.time));
    const searched = this.#entries.length < ENTRIES_MAX ? "" : ` among the latest ${ENTRIES_MAX}`;
    this.empty.textContent = this.#error || (lines.length ? "" : `No event matches${searched}.`);
    this.list.replaceChildren(
      ...lines.map(({ time, style, member, text }) =>
        h("li", { class: style },
          h("time", { datetime: time, title: clock(time) }, `${age(time)} ago`),
          h("span", {}, member && [link({ view: "events", name: member }, member), ": "], text))),
    );
  }
}

/** Return a user event or a query as a sentence. */
function described(event) {
  const payload = event.payload ? `: ${event.payload}` : "";
  const source = event.source ? ` from ${event.source}` : "";
  return `${event.kind === "query" ? "query" : "event"} ${event.name}${source}${payload}`;
}

/** Return the worst health that an entry's changes have led to, if any. */
const worstIn = (text) =>
  ["critical", "warning", "maint", "passing"].find((health) =>
    text.includes(`→ ${health}`) || text.includes(` is ${health}:`)) ?? "";

customElements.define("event-timeline", EventTimeline);
