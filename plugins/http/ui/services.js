// The services: how many instances of each are healthy, and a list of the instances.

import { dot, h, tagList } from "./dom.js";
import { FilteredList } from "./list.js";
import { go, here } from "./place.js";
import { HEALTHS, isHealthy } from "./store.js";

const SUMMARY_MAX = 200; // services, the worst first; the filter finds the others

export class ServiceList extends FilteredList {
  label = "instances";
  hint = "Service, node, address or tag";
  headings = { name: "Instance", host: "Node", address: "Address", state: "Health", tags: "Tags" };
  statuses = HEALTHS;
  shown = new Set(HEALTHS);
  #chosen = ""; // the service to which the list is limited, in lower case

  setUp(store) {
    super.setUp(store);
    this.summary = h("div", { class: "summary" });
    this.prepend(this.summary);
    store.addEventListener("catalog", () => this.#summarize());
  }

  /** Take the chosen service from the URL. */
  refresh() {
    const chosen = here().name.toLowerCase();
    if (chosen === this.#chosen) return;
    this.#chosen = chosen;
    this.#summarize();
    this.restart();
  }

  items = () => (this.#chosen ? this.store.byService.get(this.#chosen) ?? [] : this.store.instances);
  look = (instance) => instance.health;
  signature = (instance) => instance;
  place = ({ node, id }) => ({ view: "services", name: this.#chosen, member: node, instance: id });

  cells = (instance) => ({
    name: [dot(instance.health), instanceName(instance)], host: instance.node, address: instance.endpoint,
    state: instance.health, tags: instanceTags(instance),
  });

  reason() {
    if (this.items().length) return "No instance matches. Change the filter, or choose other statuses.";
    if (this.store.catalogProblem !== "") return "Waiting for this node …";
    if (this.#chosen) return `No member has the service ${this.#chosen}.`;
    return "No member has a service. Declare one in a table such as [services.web].";
  }

  #summarize() {
    const services = [...this.store.byService].filter(([name], place) => place < SUMMARY_MAX || name === this.#chosen);
    this.summary.replaceChildren(...services.map(([name, instances]) => {
      const healthy = instances.filter(isHealthy).length;
      const onclick = () => go({ view: "services", name: name === this.#chosen ? "" : name });
      return h("button", { "aria-pressed": String(name === this.#chosen), onclick },
        h("b", {}, dot(instances[0].health), instances[0].name), ` ${healthy} of ${instances.length} healthy`);
    }));
  }
}

export const instanceName = ({ name, id }) => (name === id ? name : [name, " ", h("small", {}, id)]);

export const instanceTags = ({ tags, meta }) =>
  [tags.map((tag) => h("span", { class: "tag" }, tag)), tagList(meta)];

customElements.define("service-list", ServiceList);
