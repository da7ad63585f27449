// The resources of the cluster and who holds them, as `serfctl owner` lists them.

import { moveButton } from "./actions.js";
import { get } from "./api.js";
import { LinkedDialog } from "./dialog.js";
import { age, clock, dot, facts, h, some } from "./dom.js";
import { FilteredList } from "./list.js";
import { here, link } from "./place.js";
import { poll } from "./poll.js";

const REFRESH = 2000;
const STATES = ["held", "taking", "releasing", "unheld"];

export class OwnerList extends FilteredList {
  label = "resources";
  hint = "Resource, plugin or member";
  headings = { name: "Resource", host: "Holder", state: "State", since: "Since", tags: "Voters" };
  statuses = STATES;
  shown = new Set(STATES);
  #resources; // undefined unless they are current
  #error = "";

  setUp(store) {
    super.setUp(store);
    this.unasked = h("p", { class: "unasked" });
    const details = h("resource-details");
    details.setUp(store, () => this.#resources);
    this.append(this.unasked, details);
    this.refresh = poll(store, {
      read: (options) => get("v1/resources", options),
      show: (answer, error) => this.#show(answer ?? {}, error),
      pause: () => REFRESH,
      isWanted: () => !this.hidden,
    });
    addEventListener("acted", this.refresh);
  }

  #show({ resources, silent = [], older = [] }, error) {
    this.#resources = resources?.map((each) =>
      ({ ...each, status: each.state, words: [each.name, each.plugin, ...each.voters].join(" ").toLowerCase() }));
    this.#error = error?.message ?? "";
    this.unasked.textContent = [
      silent.length && `No answer from ${some(silent).join("")}.`,
      older.length && `Not listed: resources known only to members with Serf (${some(older).join("")}).`,
    ].filter(Boolean).join(" ");
    this.store.dispatchEvent(new Event("change"));
  }

  items = () => this.#resources ?? [];
  look = lookOf;
  signature = (resource) => [{ ...resource, since: undefined }, age(resource.since)];
  place = (resource) => ({ view: "owners", name: fullName(resource) });

  cells = (resource) => ({
    name: [dot(this.look(resource)), resource.name, " ", h("small", {}, resource.plugin)],
    host: resource.holder ?? "nobody",
    state: resource.state,
    since: resource.since ? h("span", { title: clock(resource.since) }, age(resource.since)) : "unknown",
    tags: [voters(resource), notes(resource).map((note) => h("span", { class: "note" }, note))],
  });

  reason() {
    if (this.#error) return this.#error;
    if (!this.#resources) return "Asking the members …";
    if (this.#resources.length) return "No resource matches. Change the filter, or choose other states.";
    return "No member has a resource. The plugins owner and vip have some, and so have jobs with once.";
  }
}

/** One resource, and the members to which it can be moved. */
class ResourceDetails extends LinkedDialog {
  behind = () => ({ view: "owners" });
  buttons = () => [];

  /** `resources` returns the latest list. */
  setUp(store, resources) {
    super.setUp(store);
    this.resources = resources;
  }

  subject() {
    const { view, name } = here();
    if (view !== "owners" || !name) return null;
    if (!this.resources()) return { name, isUnknown: true };
    const found = this.resources().find((each) => fullName(each) === name);
    return found ? { ...found, since: undefined } : { name };
  }

  content(resource) {
    const { name, plugin, state, holder, voters, witnesses, answering } = resource;
    if (!plugin) return [h("h2", {}, name), h("p", {}, resource.isUnknown ? "Asking the members …" : "No member reports a resource of that name.")];
    const toMember = (member) => link({ view: "members", member }, member);
    return [
      h("h2", {}, dot(lookOf(resource)), name),
      facts({ plugin, state, holder: holder ? toMember(holder) : "nobody" }),
      notes(resource).map((note) => h("p", { class: "note" }, note)),
      h("h3", {}, "Candidates"),
      voters.filter((member) => !witnesses.includes(member)).map((member) =>
        h("div", { class: "instance" },
          h("span", { class: "name" }, dot(answering.includes(member) ? "passing" : "critical"), toMember(member)),
          member === holder ? "holds it" : this.store.isAdmin && moveButton(resource, member))),
    ];
  }
}

const fullName = ({ plugin, name }) => `${plugin}:${name}`;
const lookOf = ({ state, problem }) => (state === "unheld" || problem ? "critical" : state);

const voters = ({ voters, answering, witnesses }) =>
  [...new Set([...voters, ...witnesses])].map((name) => {
    const answers = answering.includes(name);
    const remarks = [witnesses.includes(name) && "witness", !answers && "silent"].filter(Boolean);
    return h("span", { class: `tag ${answers ? "passing" : "critical"}` },
      dot(answers ? "passing" : "critical"), name, remarks.length ? ` (${remarks.join(", ")})` : "");
  });

const notes = ({ problem, holder, returns_to: back }) =>
  [problem, back && `Moved here. It moves back to ${back} when ${holder} restarts, fails or gives it up.`].filter(Boolean);

customElements.define("resource-details", ResourceDetails);
customElements.define("owner-list", OwnerList);
