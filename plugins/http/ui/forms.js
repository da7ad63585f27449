// Forms that send a request and show its outcome.

import { h } from "./dom.js";

/** Show the form for logging in. */
export const askForLogin = () => dispatchEvent(new Event("needs-login"));

export const field = (name, attributes = {}) =>
  h("label", {}, name, h("input", { name, autocomplete: "off", ...attributes }));

/** Return a field that `form` refuses if it is blank. The browser's own check accepts spaces. */
export const requiredField = (name, attributes = {}) => field(name, { "aria-required": "true", ...attributes });

/** A request has failed, but may have had its effect. */
export class Uncertain extends Error {}

/** Show why a request has failed. */
export function showError(output, error) {
  output.className = "error";
  output.textContent = error.status === 401 ? "Log in with a token first." : error.message;
  if (error.status === 401) askForLogin();
}

/**
 * A form; `run(values, output)` returns what to show, or shows it itself and returns null. It is not run for
 * a double click's second half, nor before the last run has returned. `forgetLast` removes any more of that run.
 * Enter does not repeat a run that may have succeeded: the node is often faster than a finger that presses it twice.
 */
export function form(title, about, fields, action, run, forgetLast = () => {}) {
  const output = h("output", {});
  const again = h("p", { class: "again", role: "status" });
  let isSent = false; // whether the fields are still those that were last sent
  // A button that is `disabled` would lose the keyboard's focus.
  const button = h("button", { type: "submit", class: "action", onclick: (event) => event.detail > 1 && event.preventDefault() }, action);
  async function submitted(event) {
    event.preventDefault();
    if (button.ariaDisabled) return;
    button.ariaDisabled = "true";
    output.className = "";
    output.textContent = "Sending…";
    again.textContent = "";
    isSent = true;
    forgetLast();
    try {
      const blank = [...event.target.elements].find((input) => input.ariaRequired && !input.value.trim());
      blank?.focus();
      if (blank) throw new Error(`The ${blank.name} is blank. Nothing was sent.`);
      const text = await run(Object.fromEntries(new FormData(event.target)), output);
      if (text != null) output.textContent = text;
    } catch (error) {
      showError(output, error);
      isSent &&= error instanceof Uncertain;
    } finally {
      button.ariaDisabled = null;
    }
  }
  function onkeydown(event) {
    if (event.key !== "Enter" || !(event.repeat || isSent)) return;
    event.preventDefault();
    if (isSent && !button.ariaDisabled) again.textContent = `Enter sends only once. To send again, click ${action}, or press Space on it.`;
  }
  function oninput() {
    isSent = false;
    again.textContent = "";
  }
  return h("form", { class: "card", onsubmit: submitted, onkeydown, oninput },
    h("h2", {}, title), h("p", {}, about), fields, button, output, again);
}
