// The line that says when, and why, the page is not current.

import { h } from "./dom.js";

/** Return an element that follows the store. */
export function notice(store) {
  const element = h("p", { class: "notice", role: "status" });
  store.addEventListener("change", () => {
    const text = textOf(store);
    if (element.textContent !== text) element.textContent = text;
  });
  return element;
}

function textOf({ contact: { state, why, confirmedAt }, catalogProblem }) {
  if (state === "lost") {
    return confirmedAt ? `${why}. This page is not current: it shows the state of ${new Date(confirmedAt).toLocaleString()}.` : `${why}.`;
  }
  return state === "live" && catalogProblem ? `Services and their health are not current. ${catalogProblem}` : "";
}
