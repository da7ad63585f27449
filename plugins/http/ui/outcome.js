// What has become of a user event on each member, as `serfctl outcome` shows it. The node words and sorts the table.

import { stream } from "./api.js";
import { LinkedDialog } from "./dialog.js";
import { clock, dot, h, patched, some } from "./dom.js";
import { askForLogin } from "./forms.js";
import { go, here } from "./place.js";

const SILENCE_MAX = 30_000; // milliseconds; a round of questions takes a few seconds
const ROWS_MAX = 200;
const RESULT_LOOKS = { succeeded: "passing", failed: "critical", unhandled: "critical" };
const STATE_LOOKS = {
  handled: "passing", elsewhere: "passing", joined: "left", failed: "critical", skipped: "critical", replaced: "critical",
};

/**
 * Send a request whose answer is an outcome, and call `show(table)` after each round, until the end or `signal`.
 * `begun()` is called when the node has accepted the request; throws Refused if it has not.
 */
export async function followOutcome(method, path, { body, signal, begun, show }) {
  let hasBegun = false;
  let isDone = false;
  const heard = () => {
    if (!hasBegun) begun?.();
    hasBegun = true;
  };
  try {
    await stream(method, path, { body, signal, heard, silenceMax: SILENCE_MAX }, ({ data }) => {
      if (!data || signal.aborted) return;
      isDone = Boolean(data.done);
      show(tableOf(data.done ?? data.progress, isDone));
    });
  } catch (error) {
    if (!hasBegun && !signal.aborted) throw error;
  }
  if (!isDone && !signal.aborted) show(remark("The connection to this node was lost. serfctl outcome shows the result.", "error"));
}

/** Return a line that stands in for the table. */
export const remark = (text, look) => h("div", { class: "outcome" }, h("p", { class: look }, text));

/** Of too many rows, the last are shown: those need a look. */
function tableOf({ result, summary, rows, without_handler: withoutHandler, withheld }, isDone) {
  const look = (isDone && RESULT_LOOKS[result]) || "warning";
  return h("div", { class: "outcome", "data-withheld": withheld },
    h("h3", {}, dot(look), isDone ? summary : `So far: ${summary.slice(summary.indexOf(": ") + 2)}`),
    rows.length > 0 && h("table", {},
      h("thead", {}, h("tr", {}, ["Member", "Plugin", "State", "Detail"].map((title) => h("th", {}, title)))),
      h("tbody", {}, rows.slice(-ROWS_MAX).map(({ member, plugin, state, detail }) =>
        h("tr", { class: STATE_LOOKS[state] ?? "warning" },
          h("td", { class: "name" }, member), h("td", {}, plugin || "-"), h("td", { class: "state" }, state), h("td", {}, detail || null))))),
    rows.length > ROWS_MAX && h("p", {}, `${rows.length - ROWS_MAX} more rows are in serfctl outcome.`),
    withoutHandler.length > 0 && h("p", {}, "No handler on ", some(withoutHandler)));
}

/** Let an element's only child be this table. */
export function showIn(element, table) {
  const shown = patched(element.firstChild, table);
  if (shown !== element.firstChild) element.replaceChildren(shown);
}

export class EventOutcome extends LinkedDialog {
  #table = h("div", {});
  #advice = h("p", {}, "The details may quote a payload, so they are withheld. ",
    h("button", { class: "link", onclick: () => this.#logIn() }, "Log in to see them"), ".");
  #followed = ""; // the id of the event in the table
  #following; // aborts its stream

  setUp(store) {
    super.setUp(store);
    store.addEventListener("change", () => this.#followed === this.#wanted() || this.#follow());
    store.addEventListener("promoted", () => this.#follow());
  }

  behind = () => ({ ...here(), event: "" });

  subject() {
    const id = this.#wanted();
    return id ? { id, ...this.store.events.find((each) => each.id === id) } : null;
  }

  content = ({ text = "An earlier event", time }) => [h("h2", {}, text), time && h("p", {}, clock(time)), this.#table, this.#advice];

  #wanted = () => (this.store.contact.state === "locked" ? "" : here().event);

  #logIn() {
    go(this.behind());
    askForLogin();
  }

  #follow() {
    this.#following?.abort();
    this.#followed = this.#wanted();
    const show = (table) => {
      this.#advice.hidden = !table.hasAttribute("data-withheld");
      showIn(this.#table, table);
    };
    show(remark("Asking the members …"));
    if (!this.#followed) return;
    this.#following = new AbortController();
    followOutcome("GET", `v1/events/${encodeURIComponent(this.#followed)}/outcome`, { signal: this.#following.signal, show })
      .catch((error) => show(remark(error.message, "error")));
  }
}

customElements.define("event-outcome", EventOutcome);
