// What can be sent and changed. It needs a token with the right to write, or to administrate.

import { get, send, stream } from "./api.js";
import { h } from "./dom.js";
import { eventForm } from "./event-form.js";
import { field, form, requiredField } from "./forms.js";

export class SendView extends HTMLElement {
  setUp(store) {
    this.append(
      h("div", { class: "cards" },
        eventForm(store),
        form("Query", "Every node may answer once.",
          [requiredField("name"), field("payload")],
          "Ask", ask),
        form("Tags of this node", "An empty value deletes the tag.",
          [requiredField("name"), field("value")],
          "Set tag", (values) => changeTag(store.nodeName, values)),
      ),
    );
  }
}

/** Report what the other members see afterwards, because this node ignores a change of a tag that it sets itself. */
async function changeTag(member, { name, value }) {
  const announced = async () => new Map(Object.entries((await get(`v1/members/${encodeURIComponent(member)}`)).tags)).get(name);
  const before = await announced();
  await send("PATCH", "v1/tags", { [name]: value || null });
  const after = await announced();
  if (after !== (value || undefined)) throw new Error(`Nothing has changed: serfd manages the tag ${name} itself.`);
  if (after === before) return value ? `Nothing has changed: ${name} is ${value} already.` : `Nothing has changed: there is no tag ${name}.`;
  return value ? `Set ${name} to ${value}.` : `Deleted ${name}.`;
}

async function ask({ name, payload }, output) {
  let answers = 0;
  output.textContent = "Waiting for answers …";
  await stream("POST", "v1/query", { body: { name, payload } }, ({ kind, data: answer }) => {
    if (kind !== "answer") return;
    if (!answers++) output.textContent = "";
    output.append(h("div", {}, h("b", {}, answer.from), ` ${answer.payload ?? answer.payload_base64}`));
  });
  if (!answers) return "No node has answered.";
  output.append(h("div", {}, `${answers} ${answers === 1 ? "node has" : "nodes have"} answered.`));
  return null;
}

customElements.define("send-view", SendView);
