// The services: how many instances of each are healthy, and a list of the instances.

import { dot, h, tagList } from "./dom.js";
import { HEALTHS } from "./health.js";
import { FilteredList } from "./list.js";
import { go, here } from "./place.js";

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
    if (this.store.expected.size) return "No member has an instance of the services that are expected.";
    return "No member has a service. Declare one in a table such as [services.web].";
  }

  #summarize() {
    const { store } = this;
    const short = [...store.expected].filter(([key, count]) => (store.byService.get(key)?.length ?? 0) < count).map(([key]) => key);
    const keys = [...new Set([...short, ...store.byService.keys()])].filter((key, place) => place < SUMMARY_MAX || key === this.#chosen);
    this.summary.replaceChildren(...keys.map((key) => {
      const { name, instances, healthy, total } = store.tally(key);
      const worst = instances[0]?.health ?? "critical";
      const onclick = () => go({ view: "services", name: key === this.#chosen ? "" : key });
      return h("button", { "aria-pressed": String(key === this.#chosen), onclick },
        h("b", {}, dot(worst === "passing" && healthy < total ? "warning" : worst), name), ` ${healthy} of ${total} healthy`);
    }));
  }
}

export const instanceName = ({ name, id }) => (name === id ? name : [name, " ", h("small", {}, id)]);

export const instanceTags = ({ tags, meta }) =>
  [tags.map((tag) => h("span", { class: "tag" }, tag)), tagList(meta)];

customElements.define("service-list", ServiceList);
