// The user events that this node knows, as lines that say how each has ended here.

import { get } from "./api.js";
import { age, clock, h } from "./dom.js";
import { poll } from "./poll.js";
import { sentenceOf } from "./sentences.js";

const READ_GAP = 1000; // milliseconds; the node reads all its results for each answer
const REFRESH = 3000; // a retry comes without an event
const REFRESH_WHILE_RUNNING = 1000;

/** The states in a plugin, each with its look and the words before the plugin's name. The first that occurs gives the look. */
const STATES = {
  failed: ["critical", "failed in"],
  skipped: ["critical", "skipped in"],
  running: ["warning", "running in"],
  waiting: ["warning", "waiting for"],
  replaced: ["left", "replaced before it ran in"],
  unknown: ["left", "no result in"],
  handled: ["passing", "handled by"],
  elsewhere: ["passing", "handled on another member by"],
};

/** Keep the list current while it `isWanted()`; `show(events, error)` is called as by `poll`. Return a function that reads it again. */
export function pollEvents(store, isWanted, show) {
  let isRunning = false;
  const refresh = poll(store, {
    read: (options) => get("v1/events/list", options),
    show: (answer, error) => {
      isRunning = answer?.events.some(({ states }) => Object.values(states).includes("running"));
      show(answer?.events, error);
    },
    pause: () => (isRunning ? REFRESH_WHILE_RUNNING : REFRESH),
    gap: () => READ_GAP,
    isWanted,
  });
  for (const cause of ["user-event", "promoted"]) store.addEventListener(cause, refresh);
  return refresh;
}

/** Return an event as a line of the timeline. */
export function lineOfEvent(event) {
  const { look, ending } = endingOf(event);
  const { id, time } = event;
  return { id, time, when: whenOf(event), style: `user ${look}`, member: "", text: sentenceOf("user", event), ending, event: id };
}

/** Return a sentence on when an event has arrived. */
export function arrivalOf({ time, is_undated: isUndated, is_late: isLate }) {
  if (isUndated) return "This node does not know when it was sent.";
  return isLate ? `Arrived late, at ${clock(time)}. This node does not know when it was sent.` : clock(time);
}

function whenOf(event) {
  const { time, is_undated: isUndated, is_late: isLate } = event;
  return h("time", { datetime: time, title: arrivalOf(event) },
    isUndated || isLate ? "earlier" : `${age(time)} ago`, isLate && h("small", {}, "arrived late"));
}

function endingOf({ states, is_for_others: isForOthers }) {
  const plugins = Map.groupBy(Object.keys(states), (plugin) => states[plugin]);
  const found = Object.keys(STATES).filter((state) => plugins.has(state));
  if (!found.length) return { look: "left", ending: isForOthers ? "for other members" : "no handler here" };
  const ending = found.map((state) => `${STATES[state][1]} ${plugins.get(state).join(", ")}`).join("; ");
  return { look: STATES[found[0]][0], ending };
}
