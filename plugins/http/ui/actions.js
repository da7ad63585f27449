// What an administrator can do to the cluster. Each action asks first, then shows its progress and its outcome.

import { send, stream } from "./api.js";
import { h } from "./dom.js";
import { field, showError } from "./forms.js";

const button = (text, action) => h("button", { class: "plain", onclick: () => ask(action) }, text);
const subject = (member, instance) => (instance ? `${instance} on ${member}` : member);

/** Return a button that drains a member, or one instance or service of it. */
export function drainButton(member, instance = "") {
  const drain = (force) => async ({ reason }, report) => {
    const state = await maintain("drain", { member, instance, reason, force }, report).catch((error) => {
      if (error.isLastInstance) error.instead = { verb: "Drain anyway", run: drain(true) };
      throw error;
    });
    return [`${subject(member, instance)} is drained.`, ...remarks(state)];
  };
  return button(instance ? "Drain" : "Drain member", {
    question: `Drain ${subject(member, instance)}?`,
    about: instance
      ? "It gets no traffic until somebody returns it."
      : "Its services get no traffic until somebody returns it, and it hands its resources over.",
    fields: [field("reason", { maxlength: 200 })], verb: "Drain", run: drain(false),
  });
}

/** Return a button that ends maintenance. */
export const returnButton = (member, instance = "") =>
  button(instance ? "Return" : "Return member", {
    question: `Return ${subject(member, instance)}?`,
    about: "It gets traffic again as soon as its checks pass, whoever has drained it.",
    verb: "Return",
    run: async (_, report) =>
      [`${subject(member, instance)} is back.`, ...remarks(await maintain("undrain", { member, instance }, report))],
  });

/** Return a button that hands a resource over to a member. */
export const moveButton = ({ plugin, name, holder }, to) =>
  button("Move here", {
    question: `Move ${name} to ${to}?`,
    about: holder ? `${holder} stops it first, and then ${to} starts it.` : `${to} starts it.`,
    verb: "Move",
    async run(_, report) {
      report(`Waiting until ${to} has started it`);
      await send("POST", "v1/resources/move", { name: `${plugin}:${name}`, to });
      return [`${to} holds ${name}.`];
    },
  });

/** Return a button that marks a failed member as left, or with `prune` forgets a member. */
export const removeButton = (member, { prune }) =>
  button(prune ? "Forget" : "Mark as left", {
    question: prune ? `Forget ${member}?` : `Mark ${member} as left?`,
    about: `${prune ? "All members take it off their lists" : "It stays listed"}, and nobody tries to reach it any more. ` +
      "Do this only if it is gone for good.",
    verb: prune ? "Forget" : "Mark as left",
    async run() {
      await send("POST", `v1/members/${encodeURIComponent(member)}/force-leave`, { prune });
      return [prune ? `${member} is forgotten.` : `${member} is marked as left.`];
    },
  });

/** Follow a drain or a return, and return its last state. */
async function maintain(verb, body, report) {
  let last;
  await stream("POST", `v1/cluster/${verb}`, { body }, ({ data }) => {
    last = data ?? last;
    if (data?.progress) report(data.progress.text);
  }).catch((error) => {
    if (error.status) throw error;
  });
  if (last?.done) return last.done;
  if (last?.error) throw Object.assign(new Error(last.error), { isLastInstance: last.is_last_instance });
  throw new Error("The connection to this node was lost. Problems shows what is in maintenance now.");
}

const remarks = ({ unconfirmed, kept }) =>
  [...Object.entries(unconfirmed).map(([name, why]) => `${name} has not confirmed: ${why}`), ...kept];

/**
 * Ask in a dialog. If the user agrees, call `run(values, report)`, which returns the lines of its outcome.
 * An error may offer another `verb` and `run` in its `instead`.
 */
function ask({ question, about, fields = [], verb, run }) {
  const output = h("output", {});
  const agree = h("button", { type: "submit", class: "action" }, verb);
  // Without a field, the focus is on the harmless button, so that a stray Enter changes nothing.
  const close = h("button", { type: "button", autofocus: !fields.length, onclick: () => dialog.close() }, "Cancel");
  const inputs = h("fieldset", {}, fields);

  async function submitted(event) {
    event.preventDefault();
    const values = Object.fromEntries(new FormData(event.target));
    agree.disabled = inputs.disabled = true;
    close.textContent = "Hide";
    const report = (text) => {
      output.className = "busy";
      output.textContent = text;
    };
    report("Asking");
    try {
      output.replaceChildren(...(await run(values, report)).map((line) => h("div", {}, line)));
      output.className = "success";
      agree.hidden = true;
    } catch (error) {
      showError(output, error);
      if (error.instead) ({ verb: agree.textContent, run } = error.instead);
      agree.classList.toggle("danger", agree.textContent !== verb);
      agree.disabled = inputs.disabled = false;
    }
    close.textContent = "Close";
    if (!dialog.open) show(); // the outcome of a hidden action must not be lost
    close.focus();
    dispatchEvent(new Event("acted"));
  }

  const dialog = h("dialog", { class: "question", "aria-label": question, onclose: () => dialog.open || dialog.remove() },
    h("form", { class: "inside", onsubmit: submitted },
      h("h2", {}, question), h("p", {}, about), inputs, output, h("div", { class: "buttons" }, close, agree)));
  const show = () => document.body.appendChild(dialog).showModal();
  show();
}
