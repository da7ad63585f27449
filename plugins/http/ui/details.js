// Everything about one member, in a dialog.

import { get, send } from "./api.js";
import { clock, dot, h, tagList } from "./dom.js";
import { roundTrip } from "./members.js";
import { instanceName, instanceTags } from "./services.js";

export class MemberDetails extends HTMLElement {
  setUp(store) {
    this.store = store;
    this.dialog = h("dialog", { onclick: (event) => event.target === this.dialog && this.dialog.close() });
    this.append(this.dialog);
  }

  /** Show a member with all its instances, or only with the one whose id is `only`. */
  show({ name }, only) {
    const member = this.store.members.get(name);
    if (!member) return;
    const instances = (this.store.byNode.get(name) ?? []).filter(({ id }) => !only || id === only);
    const path = `v1/members/${encodeURIComponent(name)}`;
    const rtt = h("span", {}, roundTrip(member.rtt_ms) || "unknown");
    // If it was forgotten meanwhile, what the list knows of it stays.
    get(path).then(({ rtt_ms }) => rtt.replaceChildren(roundTrip(rtt_ms) || "unknown"), () => {});
    const output = h("output", {});
    const facts = {
      status: `${member.status}, ${clock(member.since)}`, address: member.address,
      "round trip": rtt,
    };
    const leave = async (prune) => {
      try {
        await send("POST", `${path}/force-leave`, { prune });
        this.dialog.close();
      } catch (error) {
        output.className = "error";
        output.textContent = error.status === 401 ? "Log in under Send first." : error.message;
      }
    };
    this.dialog.replaceChildren(
      h("div", { class: "inside" },
        h("h2", {}, dot(member.state), member.name),
        h("dl", {}, Object.entries(facts).map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)])),
        h("div", { class: "tags" }, tagList(member.tags)),
        ["warning", "critical"].includes(member.state) && checkOutput(path, only),
        instances.length > 0 && h("h3", {}, only ? "Instance" : "Instances"),
        instances.map((each) =>
          h("div", { class: `instance ${each.health}` },
            h("span", { class: "name" }, dot(each.health), instanceName(each)),
            h("span", { class: "address" }, each.endpoint),
            h("span", { class: "state" }, each.health),
            h("span", { class: "tags" }, instanceTags(each)))),
        h("div", { class: "buttons" },
          member.status === "failed" && h("button", { onclick: () => leave(false) }, "Mark as left"),
          member.status !== "alive" && h("button", { onclick: () => leave(true) }, "Forget"),
          h("button", { class: "action", onclick: () => this.dialog.close() }, "Close")),
        output),
    );
    this.dialog.showModal();
    this.dialog.scrollTop = 0;
  }
}

/** Return an element that fills with the output of a member's checks. */
function checkOutput(path, instance = "") {
  const lines = h("div", {}, "Asking the member …");
  const section = h("section", { class: "checks" }, h("h3", {}, "Checks that do not pass"), lines);
  get(`${path}/checks?instance=${encodeURIComponent(instance)}`).then(
    ({ checks }) => {
      lines.replaceChildren(...Object.entries(checks).map(([id, text]) => h("pre", {}, h("b", {}, id), "\n", text)));
      section.hidden = !lines.childElementCount;
    },
    (error) => lines.replaceChildren(error.message),
  );
  return section;
}

customElements.define("member-details", MemberDetails);
