// Decides whether the page is current: only while this node has just confirmed it.
//
// Every few seconds the page asks for the node's status, which names the node's latest event. Once the stream
// has brought that event, the members are confirmed as of that question. An open connection proves nothing.

import { foreignAnswer, get } from "./api.js";

export const CONFIRMED_FOR = 10_000; // milliseconds for which an answer counts as current
const INTERVAL = 3000;
const TICK = 1000;
const SILENCE_MAX = 7000;
const BEHIND = "This node's events do not arrive";

/** Return the milliseconds since a `Date.now()`, which unlike other clocks runs on while a laptop sleeps. */
export const elapsed = (since) => Math.abs(Date.now() - since);

/** Keep `store.contact` true, and let the store tick. `catchUp` is called while the stream lags behind. */
export function keepContact(store, catchUp) {
  let unconfirmed = []; // each the time of a question, and the latest event in its answer
  let confirmedAt = 0;
  let askedAt = 0;
  let lookedAt = Date.now(); // when the user has opened the page, or has returned to it
  let isAsking = false;
  let error;

  async function ask() {
    if (isAsking) return;
    isAsking = true;
    askedAt = Date.now();
    try {
      await readStatus();
      error = undefined;
    } catch (caught) {
      error = caught;
    }
    isAsking = false;
    judge();
  }

  async function readStatus() {
    const before = store.session;
    const session = await get("v1/session", { silenceMax: SILENCE_MAX });
    if (store.session === before) store.setSession(session); // else the user has logged in meanwhile
    const status = await get("v1/status", { silenceMax: SILENCE_MAX });
    if (!status?.last_event) throw foreignAnswer();
    store.setStatus(status);
    if (unconfirmed.length) catchUp();
    unconfirmed = unconfirmed.filter(({ time }) => elapsed(time) < CONFIRMED_FOR);
    unconfirmed.push({ time: askedAt, id: status.last_event });
  }

  function judge() {
    const reached = unconfirmed.findLastIndex(({ id }) => store.hasReached(id));
    if (reached >= 0) confirmedAt = unconfirmed.splice(0, reached + 1).at(-1).time;
    if (error?.status === 401) {
      store.setContact({ state: "locked" });
    } else if (error) {
      store.setContact({ state: "lost", why: error.message, confirmedAt });
    } else if (elapsed(confirmedAt) < CONFIRMED_FOR) {
      store.setContact({ state: "live" });
    } else if (document.hidden || elapsed(lookedAt) < CONFIRMED_FOR) {
      store.setContact({ state: "connecting" });
    } else {
      const isAnswering = unconfirmed.some(({ time }) => elapsed(time) < CONFIRMED_FOR);
      store.setContact({ state: "lost", why: isAnswering ? BEHIND : "This node does not answer", confirmedAt });
    }
  }

  function tick() {
    if (store.contact.state === "locked") lookedAt = Date.now();
    if (elapsed(askedAt) >= INTERVAL - TICK / 2) ask();
    judge();
    store.dispatchEvent(new Event("tick"));
  }

  function askSoon() {
    askedAt = isAsking ? askedAt : 0;
    tick();
  }

  document.addEventListener("visibilitychange", () => {
    lookedAt = Date.now();
    askSoon();
  });
  addEventListener("needs-login", askSoon);
  store.addEventListener("session", askSoon);
  store.addEventListener("progress", judge);
  setInterval(tick, TICK);
  tick();
}
