// The services: how many instances of each are healthy, and a list of the instances.

import { dot, h, tagList } from "./dom.js";
import { FilteredList } from "./list.js";
import { HEALTHS } from "./store.js";

const SUMMARY_MAX = 200; // services, the worst first; the filter finds the others

export class ServiceList extends FilteredList {
  label = "instances";
  hint = "Service, node, address or tag";
  headings = { name: "Instance", host: "Node", address: "Address", state: "Health", tags: "Tags" };
  statuses = HEALTHS;
  shown = new Set(HEALTHS);
  #chosen; // the service to which the list is limited

  setUp(store, show) {
    super.setUp(store, show);
    this.summary = h("div", { class: "summary" });
    this.prepend(this.summary);
    store.addEventListener("catalog", () => this.#summarize());
  }

  items = () => this.store.byService.get(this.#chosen) ?? this.store.instances;
  look = (instance) => instance.health;
  signature = (instance) => instance;
  choose = (instance) => this.show({ name: instance.node }, instance.id);

  cells = (instance) => ({
    name: [dot(instance.health), instanceName(instance)], host: instance.node, address: instance.endpoint,
    state: instance.health, tags: instanceTags(instance),
  });

  reason() {
    if (this.store.instances.length) return "No instance matches. Change the filter, or choose other statuses.";
    if (this.store.catalogProblem !== "") return "Waiting for this node …";
    return "No member has a service. Declare one in a table such as [services.web].";
  }

  #summarize() {
    this.summary.replaceChildren(...[...this.store.byService].slice(0, SUMMARY_MAX).map(([name, instances]) => {
      const healthy = instances.filter(({ health }) => ["passing", "warning"].includes(health)).length;
      const onclick = ({ currentTarget: pressed }) => {
        this.#chosen = name === this.#chosen ? undefined : name;
        for (const each of this.summary.children) each.ariaPressed = each === pressed && name === this.#chosen;
        this.restart();
      };
      return h("button", { "aria-pressed": String(name === this.#chosen), onclick },
        h("b", {}, dot(instances[0].health), instances[0].name), ` ${healthy} of ${instances.length} healthy`);
    }));
  }
}

export const instanceName = ({ name, id }) => (name === id ? name : [name, " ", h("small", {}, id)]);

export const instanceTags = ({ tags, meta }) =>
  [tags.map((tag) => h("span", { class: "tag" }, tag)), tagList(meta)];

customElements.define("service-list", ServiceList);
