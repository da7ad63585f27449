// What has become of a user event on each member, as `serfctl outcome` shows it. The node words and sorts the table.

import { get, stream } from "./api.js";
import { elapsed } from "./contact.js";
import { LinkedDialog } from "./dialog.js";
import { dot, h, patched, some } from "./dom.js";
import { askForLogin } from "./forms.js";
import { go, here } from "./place.js";
import { surveyPause } from "./poll.js";
import { sentenceOf } from "./sentences.js";
import { arrivalOf } from "./user-events.js";

const SILENCE_MAX = 30_000; // milliseconds; a round of questions takes a few seconds
const ROWS_MAX = 200;
const LOST = "The connection to this node was lost";
const RESULT_LOOKS = { succeeded: "passing", failed: "critical", unhandled: "critical" };
const STATE_LOOKS = {
  handled: "passing", elsewhere: "passing", joined: "left", failed: "critical", skipped: "critical", replaced: "critical",
};

/**
 * Send an event, and call `show(table)` after each round, until `signal`. A failure is followed through its retries,
 * while it `isWanted()`. `begun()` is called when the node has accepted the event; throws Refused if it has not.
 */
export async function followSent(store, { body, signal, begun, show, isWanted }) {
  let hasBegun = false;
  const heard = () => {
    if (!hasBegun) begun();
    hasBegun = true;
  };
  const each = (outcome) => show(tableOf(outcome));
  const last = await read(store, "POST", "v1/events/wait", { body, signal, heard }, each).catch((error) => {
    if (!hasBegun && !signal.aborted) throw error;
  });
  if (signal.aborted) return;
  if (!last) show(remark(`${LOST}. Events has the outcome.`, "error"));
  else if (last.result === "failed") await followEarlier(store, last.id, { signal, show, last, isWanted });
}

/** Call `show(table)` with the outcome of an event, and ask again until it has succeeded, or until `signal`. */
async function followEarlier(store, id, { signal, show, last, isWanted }) {
  let shown = last;
  function each(outcome) {
    // A repeated question begins with "so far", which is no news.
    if (!outcome.isDone && JSON.stringify(outcome.rows) === JSON.stringify(shown?.rows)) return;
    shown = outcome;
    show(tableOf(outcome));
  }
  if (last) await pause(store, signal, isWanted);
  while (!signal.aborted) {
    try {
      const outcome = await read(store, "GET", `v1/events/${encodeURIComponent(id)}/outcome`, { signal }, each);
      if (outcome?.result === "succeeded") return;
      if (!outcome) throw new Error(LOST);
    } catch (error) {
      shown = undefined;
      if (!signal.aborted) show(remark(error.message, "error"));
    }
    await pause(store, signal, isWanted);
  }
}

/**
 * Call `each(outcome)` for the records of a stream. Return the last, or undefined if the stream has broken off.
 * A stream sticks to a failure, so one that goes on waiting for other members is given up, or it would hide a retry.
 */
async function read(store, method, path, { signal, ...options }, each) {
  const began = Date.now();
  const enough = new AbortController();
  let last;
  await stream(method, path, { ...options, signal: AbortSignal.any([signal, enough.signal]), silenceMax: SILENCE_MAX }, ({ data }) => {
    if (!data || last || signal.aborted) return;
    const outcome = { ...(data.done ?? data.progress), isDone: Boolean(data.done) };
    each(outcome);
    if (outcome.isDone || (outcome.result === "failed" && elapsed(began) > surveyPause(store))) {
      last = outcome;
      enough.abort();
    }
  }).catch((error) => {
    if (!last) throw error;
  });
  return last;
}

/** Wait until all members may be asked again, and somebody looks. */
async function pause(store, signal, isWanted = () => true) {
  do await new Promise((wake) => setTimeout(wake, surveyPause(store)));
  while ((document.hidden || !isWanted()) && !signal.aborted);
}

/** Return a line that stands in for the table. */
export const remark = (text, look) => h("div", { class: "outcome" }, h("p", { class: look }, text));

/** Of too many rows, the last are shown: those need a look. */
function tableOf({ result, summary, rows, without_handler: withoutHandler, withheld, isDone }) {
  const look = ((isDone || result === "failed") && RESULT_LOOKS[result]) || "warning";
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
  #title = h("div", {});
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

  subject = () => this.#wanted() || null;

  content = () => [this.#title, this.#table, this.#advice];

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
    const { signal } = this.#following;
    this.#showTitle(signal);
    followEarlier(this.store, this.#followed, { signal, show });
  }

  async #showTitle(signal) {
    this.#title.replaceChildren(h("h2", {}, "An earlier event"));
    while (!signal.aborted) {
      const answer = await get(`v1/events/list?${new URLSearchParams({ id: this.#followed })}`, { signal }).catch(() => {});
      const event = answer?.events[0];
      if (event && !signal.aborted) {
        this.#title.replaceChildren(h("h2", {}, sentenceOf("user", event)), h("p", {}, arrivalOf(event)));
        return;
      }
      await pause(this.store, signal); // after a restart, the node may yet learn of the event
    }
  }
}

customElements.define("event-outcome", EventOutcome);
