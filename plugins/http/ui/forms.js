// Forms that send a request and show its outcome.

import { h } from "./dom.js";

/** Show the form for logging in. */
export const askForLogin = () => dispatchEvent(new Event("needs-login"));

export const field = (name, attributes = {}) =>
  h("label", {}, name, h("input", { name, autocomplete: "off", ...attributes }));

/** Return a field that `form` refuses if it is blank. The browser's own check accepts spaces. */
export const requiredField = (name, attributes = {}) => field(name, { "aria-required": "true", ...attributes });

/** Show why a request has failed. */
export function showError(output, error) {
  output.className = "error";
  output.textContent = error.status === 401 ? "Log in with a token first." : error.message;
  if (error.status === 401) askForLogin();
}

/**
 * A form; `run(values, output)` returns what to show, or shows it itself and returns null. It is not run for
 * a double click's second half, nor before the last run has returned. `forgetLast` removes any more of that run.
 */
export function form(title, about, fields, action, run, forgetLast = () => {}) {
  const output = h("output", {});
  // A button that is `disabled` would lose the keyboard's focus.
  const button = h("button", { type: "submit", class: "action", onclick: (event) => event.detail > 1 && event.preventDefault() }, action);
  async function submitted(event) {
    event.preventDefault();
    if (button.ariaDisabled) return;
    button.ariaDisabled = "true";
    output.className = "";
    output.textContent = "Sending…";
    forgetLast();
    try {
      const blank = [...event.target.elements].find((input) => input.ariaRequired && !input.value.trim());
      blank?.focus();
      if (blank) throw new Error(`The ${blank.name} is blank. Nothing was sent.`);
      const text = await run(Object.fromEntries(new FormData(event.target)), output);
      if (text != null) output.textContent = text;
    } catch (error) {
      showError(output, error);
    } finally {
      button.ariaDisabled = null;
    }
  }
  const onkeydown = (event) => event.key === "Enter" && event.repeat && event.preventDefault();
  return h("form", { class: "card", onsubmit: submitted, onkeydown },
    h("h2", {}, title), h("p", {}, about), fields, button, output);
}
