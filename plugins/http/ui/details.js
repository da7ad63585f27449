// Everything about one member, in a dialog.

import { drainButton, removeButton, returnButton } from "./actions.js";
import { get } from "./api.js";
import { LinkedDialog } from "./dialog.js";
import { clock, dot, facts, h, tagList } from "./dom.js";
import { roundTrip } from "./members.js";
import { here, link } from "./place.js";
import { poll, surveyPause } from "./poll.js";
import { instanceName, instanceTags } from "./services.js";
import { resourcesOf, successors } from "./successors.js";

export class MemberDetails extends LinkedDialog {
  #checks;

  setUp(store) {
    this.#checks = checkOutput(store);
    super.setUp(store);
  }

  behind = () => ({ ...here(), member: "", instance: "" });

  /** The member with all its instances, or only with the one whose id is `only`. */
  subject() {
    const { member: name, instance: only } = here();
    if (!name || !this.store.members.size) return null;
    const { status, state, since, address, tags } = this.store.members.get(name) ?? {};
    const instances = (this.store.byNode.get(name) ?? []).filter(({ id }) => !only || id === only);
    const maintenanceSince = this.store.maintenanceSince.get(name);
    return { name, status, state, since, maintenanceSince, address, tags, only, instances, resources: resourcesOf(name, this.store) };
  }

  content({ name, status, state, since, maintenanceSince, address, tags, only, instances, resources }) {
    if (!status) {
      const had = instances.length > 0 && `It is missing, with its instances: ${instances.map(({ id }) => id).join(", ")}.`;
      return [h("h2", {}, name), h("p", {}, had || "This node knows no member of that name.")];
    }
    const path = `v1/members/${encodeURIComponent(name)}`;
    const rtt = h("span", {}, roundTrip(this.store.members.get(name).rtt_ms) || "unknown");
    // If it was forgotten meanwhile, what the list knows of it stays.
    if (status === "alive") get(path).then(({ rtt_ms }) => rtt.replaceChildren(roundTrip(rtt_ms) || "unknown"), () => {});
    const standing = state === "maint" && status !== "alive" ? "switched off or unreachable during maintenance" : status;
    const mayAct = this.store.isAdmin && status === "alive" && tags.health !== "maint";
    return [
      h("h2", {}, dot(state), name),
      successors(resources),
      facts({
        status: `${standing}, since ${since ? clock(since) : "before this node started"}`,
        ...(tags.health === "maint" && { maintenance: maintenanceSince ? `since ${clock(maintenanceSince)}` : "yes" }),
        address: address || "unknown",
        ...(status === "alive" && { "round trip": rtt }),
        history: link({ view: "events", name }, "its events"),
      }),
      h("div", { class: "tags" }, tagList(tags)),
      isUnwell(state) && this.#checks,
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

const isUnwell = (state) => state === "warning" || state === "critical";

/** Return an element that follows the output of the checks of the member, or the instance, that the URL names. */
function checkOutput(store) {
  const lines = h("div", {});
  const section = h("section", { class: "checks" }, h("h3", {}, "Checks that do not pass"), lines);
  let path = "";

  function show(answer, error) {
    if (answer && answer.path !== path) return; // the user has opened another member meanwhile
    const found = answer && Object.entries(answer.checks).map(([id, text]) => h("pre", {}, h("b", {}, id), "\n", text));
    const drawn = h("div", {}, found ?? error?.message ?? "Asking the member …");
    section.hidden = found?.length === 0;
    // Replacing equal markup would undo the user's selection.
    if (drawn.innerHTML !== lines.innerHTML) lines.replaceChildren(...drawn.childNodes);
  }

  const refresh = poll(store, {
    read: async (options) => ({ path, ...(await get(path, options)) }),
    show,
    pause: () => surveyPause(store), // the question is gossiped to all members
    isWanted: () => Boolean(path),
  });
  store.addEventListener("change", () => {
    const { member, instance } = here();
    const wanted = isUnwell(store.members.get(member)?.state)
      ? `v1/members/${encodeURIComponent(member)}/checks?instance=${encodeURIComponent(instance)}`
      : "";
    if (wanted === path) return;
    path = wanted;
    show();
    refresh();
  });
  return section;
}

customElements.define("member-details", MemberDetails);
