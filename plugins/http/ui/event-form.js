// The form that sends a user event to all members or to chosen ones, and shows its outcome.

import { h } from "./dom.js";
import { field, form, requiredField, Uncertain } from "./forms.js";
import { followSent, remark, showIn } from "./outcome.js";
import { forWhom } from "./sentences.js";

/** Return the form. It can send the next event while the handlers of the last one still run. */
export function eventForm(store) {
  const table = h("div", {});
  let following; // aborts the stream of the last event's outcome

  function sendEvent({ name, payload, nodes, tags }) {
    const body = { name: name.trim(), payload, nodes: nodesIn(nodes), tags: tagsIn(tags) };
    const { promise, resolve, reject } = Promise.withResolvers();
    const begun = () => {
      showIn(table, remark("Asking the members …"));
      resolve(`Sent ${body.name}${forWhom(body)}.`);
    };
    following = new AbortController();
    followSent(store, { body, signal: following.signal, begun, show: (fresh) => showIn(table, fresh), isWanted: () => table.checkVisibility() })
      .then(() => reject(new Uncertain(UNCERTAIN)), (error) => reject(isRefusal(error) ? error : new Uncertain(`${error.message}. ${UNCERTAIN}`)));
    return promise;
  }

  function forgetLast() {
    following?.abort();
    table.replaceChildren();
  }

  const fields = h("div", { class: "fields" },
    requiredField("name"), field("payload"),
    field("nodes", { placeholder: "such as web1, web2" }), field("tags", { placeholder: "such as role=web|db zone=a" }));
  const card = form("Event", "Sent to every member, or only to those that match both nodes and tags.", fields, "Send event", sendEvent, forgetLast);
  card.classList.add("sending");
  card.append(table);
  return card;
}

const UNCERTAIN = "The event may have been sent: look at Events before you send it again.";

/** Whether the event was certainly not sent. A proxy may fail after it has passed the request on. */
const isRefusal = ({ status }) => status >= 400 && status < 500;

// Only an empty field stands for all members. One that cannot be read must not widen the choice.

function nodesIn(text) {
  if (!text) return undefined;
  const names = text.split(",").map((name) => name.trim()).filter(Boolean);
  if (!names.length) throw new Error("The field nodes names no member. Empty it to send to all.");
  return names;
}

function tagsIn(text) {
  if (!text) return undefined;
  const tags = new Map();
  // A pattern may have spaces and commas, so only a following NAME= ends it.
  for (const condition of text.trim().split(/[\s,]+(?=[^\s,=]+=)/)) {
    const [, name, pattern] = /^([^\s=]+)=(.+)$/.exec(condition) ?? [];
    if (!name) throw new Error(`The field tags has "${condition}", expected NAME=PATTERN.`);
    if (tags.has(name)) throw new Error(`Give each tag once: ${name}=a|b chooses both.`);
    tags.set(name, pattern);
  }
  return Object.fromEntries(tags);
}
