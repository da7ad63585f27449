// What can be sent and changed. It needs a token with the right to write, or to administrate.

import { send, stream } from "./api.js";
import { h } from "./dom.js";
import { field, form } from "./forms.js";

export class SendView extends HTMLElement {
  setUp() {
    this.append(
      h("div", { class: "cards" },
        form("Event", "Sent to every node.",
          [field("name", { required: true }), field("payload")],
          "Send event", async ({ name, payload }) => {
            await send("POST", "v1/events", { name, payload, coalesce: false });
            return `Sent ${name}.`;
          }),
        form("Query", "Every node may answer once.",
          [field("name", { required: true }), field("payload")],
          "Ask", ask),
        form("Tags of this node", "An empty value deletes the tag.",
          [field("name", { required: true }), field("value")],
          "Set tag", async ({ name, value }) => {
            await send("PATCH", "v1/tags", { [name]: value || null });
            return value ? `Set ${name} to ${value}.` : `Deleted ${name}.`;
          }),
      ),
    );
  }
}

async function ask({ name, payload }, output) {
  let answers = 0;
  output.textContent = "Waiting for answers …";
  await stream("POST", "v1/query", { name, payload }, (answer) => {
    if (answer.done) return;
    if (!answers++) output.textContent = "";
    output.append(h("div", {}, h("b", {}, answer.from), ` ${answer.payload ?? answer.payload_base64}`));
  });
  if (!answers) return "No node has answered.";
  output.append(h("div", {}, `${answers} ${answers === 1 ? "node has" : "nodes have"} answered.`));
  return null;
}

customElements.define("send-view", SendView);
