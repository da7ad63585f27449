// Keeps one of this node's answers current. All that the views do not get from a stream, they read through this.

import { Refused } from "./api.js";
import { CONFIRMED_FOR, elapsed } from "./contact.js";

const PAUSE_MIN = 3000; // milliseconds between two surveys
const PAUSE_PER_MEMBER = 30; // each member gets a question

/** Return the milliseconds to wait before all members are asked again. */
export const surveyPause = (store) => PAUSE_MIN + PAUSE_PER_MEMBER * store.members.size;

/**
 * Call `read({signal})` again `pause()` milliseconds after each answer, while `isWanted()` and somebody looks.
 *
 * `show(answer, error)` gets each outcome. It gets neither once the last answer is no longer current: when the
 * next is overdue, or the contact is lost. Return a function that reads again, at least `gap()` after an answer.
 */
export function poll(store, { read, show, pause, isWanted = () => true, gap = () => 0 }) {
  let reading; // aborts the request under way
  let answeredAt = 0;
  let outdatedAt; // since when a new answer is wanted ahead of the pause
  let requestedAt; // the same, for the request under way
  let isShown = false;

  function withdraw() {
    if (isShown) show();
    isShown = false;
  }

  function check() {
    const waits = [outdatedAt, requestedAt].filter(Boolean).map(elapsed);
    const overdue = Math.max(elapsed(answeredAt) - pause(), ...waits);
    if (overdue > CONFIRMED_FOR) withdraw();
    if (overdue >= 0 && !reading && !document.hidden && store.contact.state !== "locked" && isWanted()) run();
  }

  async function run() {
    const mine = (reading = new AbortController());
    requestedAt = outdatedAt;
    outdatedAt = undefined;
    const [answer, error] = await read({ signal: mine.signal }).then((found) => [found], (why) => [undefined, why]);
    if (mine.signal.aborted) return;
    if (error && !(error instanceof Refused)) reportError(error);
    answeredAt = Date.now();
    requestedAt = undefined;
    isShown = !error;
    setTimeout(() => {
      if (reading === mine) reading = undefined;
      check();
    }, gap());
    show(answer, error);
  }

  function refresh() {
    outdatedAt ??= Date.now();
    check();
  }

  store.addEventListener("tick", check);
  store.addEventListener("contact", () => {
    if (store.contact.state === "lost") withdraw();
    if (store.contact.state !== "live" || isShown || !answeredAt) return;
    reading?.abort(); // it may wait on a connection that is dead
    reading = undefined;
    refresh();
  });
  return refresh;
}
