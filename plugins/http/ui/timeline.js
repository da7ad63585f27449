// This node's history, together with the user events and queries that it remembers.

import { get } from "./api.js";
import { age, clock, h, inNextFrame } from "./dom.js";

const STYLES = { join: "member-join", failed: "member-failed", leave: "member-leave", reap: "member-reap" };
const ENTRIES_MAX = 500;
const READ_GAP = 500; // milliseconds
const REFRESH = 5000; // checks and owners change without an event

export class EventTimeline extends HTMLElement {
  #store;
  #entries = [];
  #error = "";
  #isReading = false;
  #isOutdated = false;
  #draw = inNextFrame(() => this.#drawNow());

  setUp(store) {
    this.#store = store;
    this.list = h("ol", { class: "events" });
    this.empty = h("p", { class: "empty" });
    this.append(this.empty, this.list);
    store.addEventListener("change", () => this.#read());
    setInterval(() => document.hidden || this.#read(), REFRESH);
  }

  async #read() {
    this.#isOutdated = true;
    if (this.#isReading) return;
    this.#isReading = true;
    while (this.#isOutdated && !this.hidden) {
      this.#isOutdated = false;
      try {
        this.#entries = (await get(`v1/history?limit=${ENTRIES_MAX}`)).entries.reverse();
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
    const lines = [
      ...this.#entries.map(({ time, kind, member, text }) =>
        ({ time, style: STYLES[kind] ?? worstIn(text), text: `${member}: ${text}` })),
      ...this.#store.events.map((event) => ({ time: event.time, style: event.kind, text: described(event) })),
    ].sort((a, b) => Date.parse(b.time) - Date.parse(a.time));
    this.empty.textContent = this.#error;
    this.list.replaceChildren(
      ...lines.map(({ time, style, text }) =>
        h("li", { class: style },
          h("time", { datetime: time, title: clock(time) }, `${age(time)} ago`),
          h("span", {}, text))),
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
