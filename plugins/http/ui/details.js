// Everything about one member, in a dialog.

import { drainButton, removeButton, returnButton } from "./actions.js";
import { get } from "./api.js";
import { LinkedDialog } from "./dialog.js";
import { clock, dot, facts, h, tagList } from "./dom.js";
import { roundTrip } from "./members.js";
import { here, link } from "./place.js";
import { instanceName, instanceTags } from "./services.js";
import { resourcesOf, successors } from "./successors.js";

export class MemberDetails extends LinkedDialog {
  behind = () => ({ ...here(), member: "", instance: "" });

  /** The member with all its instances, or only with the one whose id is `only`. */
  subject() {
    const { member: name, instance: only } = here();
    if (!name || !this.store.members.size) return null;
    const { status, state, since, address, tags } = this.store.members.get(name) ?? {};
    const instances = (this.store.byNode.get(name) ?? []).filter(({ id }) => !only || id === only);
    return { name, status, state, since, address, tags, only, instances, resources: resourcesOf(name, this.store) };
  }

  content({ name, status, state, since, address, tags, only, instances, resources }) {
    if (!status) {
      const had = instances.length > 0 && `It is missing, with its instances: ${instances.map(({ id }) => id).join(", ")}.`;
      return [h("h2", {}, name), h("p", {}, had || "This node knows no member of that name.")];
    }
    const path = `v1/members/${encodeURIComponent(name)}`;
    const rtt = h("span", {}, roundTrip(this.store.members.get(name).rtt_ms) || "unknown");
    // If it was forgotten meanwhile, what the list knows of it stays.
    get(path).then(({ rtt_ms }) => rtt.replaceChildren(roundTrip(rtt_ms) || "unknown"), () => {});
    let standing = tags.health === "maint" ? `${status} and in maintenance` : status;
    if (state === "maint" && status !== "alive") standing = "switched off or unreachable during maintenance";
    const mayAct = this.store.isAdmin && status === "alive" && tags.health !== "maint";
    return [
      h("h2", {}, dot(state), name),
      successors(resources),
      facts({
        status: `${standing}, ${clock(since)}`, address, "round trip": rtt,
        history: link({ view: "events", name }, "its events"),
      }),
      h("div", { class: "tags" }, tagList(tags)),
      ["warning", "critical"].includes(state) && checkOutput(path, only),
      instances.length > 0 && h("h3", {}, only ? "Instance" : "Instances"),
      instances.map((each) =>
        h("div", { class: `instance ${each.health}` },
          h("span", { class: "name" }, dot(each.health), link({ view: "services", name: each.name }, instanceName(each))),
          h("span", { class: "address" }, each.endpoint),
          h("span", { class: "state" }, each.health),
          mayAct && !each.is_implied && (each.health === "maint" ? returnButton : drainButton)(name, each.id),
          h("span", { class: "tags" }, instanceTags(each)))),
      mayAct && instances.some((each) => each.is_implied) &&
        h("p", {}, "An instance that only a tag implies is drained with its member."),
      instances.some((each) => each.is_overdue) &&
        h("p", {}, "Its instances count as down, because it has not returned within return_timeout."),
    ];
  }

  buttons = ({ name, status, tags }) => [
    status === "alive" && (tags.health === "maint" ? returnButton(name) : drainButton(name)),
    status === "failed" && removeButton(name, { prune: false }),
    status && status !== "alive" && removeButton(name, { prune: true }),
  ];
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
