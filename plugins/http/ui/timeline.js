// This node's history, together with the last deploys, and the user events and queries that it knows.

import { get } from "./api.js";
import { pollDeploys } from "./deploys.js";
import { age, clock, h, inNextFrame, numbering, patched, setChildren } from "./dom.js";
import { here, link } from "./place.js";
import { poll } from "./poll.js";
import { lineOfEvent, pollEvents } from "./user-events.js";

const STYLES = { join: "member-join", failed: "member-failed", leave: "member-leave", reap: "member-reap" };
const DEPLOY_STYLES = { succeeded: "passing", failed: "critical", running: "warning" };
const ENTRIES_MAX = 500;
const READ_GAP = 500; // milliseconds
const REFRESH = 5000; // checks and owners change without an event

export class EventTimeline extends HTMLElement {
  #store;
  #entries; // undefined unless they are current
  #events; // likewise
  #deploys = [];
  #member = ""; // whose entries are shown; empty: everybody's
  #error = "";
  #eventsError = "";
  #readHistory;
  #readEvents;
  #drawn = new Map(); // the list's items by their line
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
    this.#readHistory = poll(store, {
      read: (options) => this.#read(options),
      show: (answer, error) => {
        this.#entries = answer?.member === this.#member ? answer.entries.reverse() : undefined;
        this.#error = error?.message ?? "";
        this.#draw();
      },
      pause: () => REFRESH,
      gap: () => READ_GAP,
      isWanted: () => !this.hidden,
    });
    this.#readEvents = pollEvents(store, () => !this.hidden && !this.#member, (events, error) => {
      this.#events = events;
      this.#eventsError = error?.message ?? "";
      this.#draw();
    });
    pollDeploys(store, this, (answer) => {
      this.#deploys = (answer?.services ?? []).flatMap(({ service, deploys }) => deploys.map((each) => lineOfDeploy(service, each)));
      this.#draw();
    });
    store.addEventListener("members", this.#readHistory);
    store.addEventListener("change", this.#draw);
  }

  /** Take the chosen member from the URL. */
  refresh() {
    const { name } = here();
    if (name !== this.#member) [this.#member, this.#entries] = [name, undefined];
    this.scope.replaceChildren(...(name ? [`Only ${name}. `, link({ view: "events" }, "Show all")] : []));
    this.#readHistory();
    this.#readEvents();
  }

  async #read(options) {
    const member = this.#member;
    return { member, ...(await get(`v1/history?${new URLSearchParams({ limit: ENTRIES_MAX, member })}`, options)) };
  }

  #drawNow() {
    if (this.hidden) return;
    const entries = this.#entries ?? [];
    const wanted = this.search.value.toLowerCase().split(/\s+/).filter(Boolean);
    const events = this.#events ?? [];
    const ofCluster = [...events.map(lineOfEvent), ...this.#store.queries.map(lineOfQuery), ...this.#deploys];
    const lines = [
      ...entries.map(({ time, kind, member, text }) => ({ time, style: STYLES[kind] ?? worstIn(text), member, text })),
      ...(this.#member ? [] : ofCluster),
    ]
      .filter(({ member, text, ending = "" }) => wanted.every((word) => `${member}: ${text} ${ending}`.toLowerCase().includes(word)))
      .sort((a, b) => Date.parse(b.time) - Date.parse(a.time));
    const searched = Math.max(entries.length, events.length) < ENTRIES_MAX ? "" : ` among the latest ${ENTRIES_MAX}`;
    const nothing = this.#entries && (this.#member || this.#events) ? `No event matches${searched}.` : "Waiting for this node …";
    this.empty.textContent = this.#error || (!this.#member && this.#eventsError) || (lines.length ? "" : nothing);
    const unique = numbering();
    this.#drawn = new Map(lines.map((line) => {
      const key = unique(line.id ?? `${line.time} ${line.member} ${line.text}`);
      return [key, patched(this.#drawn.get(key), item(line))];
    }));
    setChildren(this.list, [...this.#drawn.values()]);
  }
}

const item = ({ time, when, style, member, text, ending, event }) =>
  h("li", { class: style },
    when ?? h("time", { datetime: time, title: clock(time) }, `${age(time)} ago`),
    h("span", {}, member && [link({ view: "events", name: member }, member), ": "], text),
    ending && h("small", { class: "ending" }, ending),
    event && link({ view: "events", event }, "Outcome"));

const lineOfQuery = (query) => ({ ...query, style: "query", member: "" });

const lineOfDeploy = (service, { time, version, author, result }) => ({
  time: new Date(time * 1000).toISOString(),
  style: DEPLOY_STYLES[result] ?? "left",
  member: "",
  text: `deploy of ${service}${version && `, version ${version}`}${author && `, by ${author}`}: ${result}`,
});

/** Return the worst health that an entry's changes have led to, if any. */
const worstIn = (text) =>
  ["critical", "warning", "maint", "passing"].find((health) =>
    text.includes(`→ ${health}`) || text.includes(` is ${health}:`)) ?? "";

customElements.define("event-timeline", EventTimeline);
