// Forms that send a request and show its outcome.

import { h } from "./dom.js";

/** Show the form for logging in. */
export const askForLogin = () => dispatchEvent(new Event("needs-login"));

export const field = (name, attributes = {}) =>
  h("label", {}, name, h("input", { name, autocomplete: "off", ...attributes }));

/** Show why a request has failed. */
export function showError(output, error) {
  output.className = "error";
  output.textContent = error.status === 401 ? "Log in with a token first." : error.message;
  if (error.status === 401) askForLogin();
}

/** A form; `run(values, output)` returns what to show, or shows it itself and returns null. */
export function form(title, about, fields, action, run) {
  const output = h("output", {});
  const button = h("button", { type: "submit", class: "action" }, action);
  async function submitted(event) {
    event.preventDefault();
    button.disabled = true;
    output.className = "";
    try {
      const text = await run(Object.fromEntries(new FormData(event.target)), output);
      if (text != null) output.textContent = text;
    } catch (error) {
      showError(output, error);
    } finally {
      button.disabled = false;
    }
  }
  return h("form", { class: "card", onsubmit: submitted },
    h("h2", {}, title), h("p", {}, about), fields, button, output);
}
