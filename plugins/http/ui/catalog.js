// Keeps the store's instances current. A request that waits would take a connection from each tab.

import { get } from "./api.js";
import { poll } from "./poll.js";

const GAP_MIN = 300; // milliseconds between two reads
const GAP_PER_INSTANCE = 0.02; // the page sorts and groups all instances after each change
const PAUSE = 15_000; // trust and reloads change the answer without an event

export function followCatalog(store) {
  let known = "";
  const refresh = poll(store, {
    read: (options) => get(`v1/services?since=${known}`, options),
    show(answer, error) {
      if (answer && answer.index !== known) store.setInstances(answer.instances, answer.nodes);
      known = answer?.index ?? known;
      store.setCatalogProblem(answer ? "" : error?.message);
    },
    pause: () => (store.catalogProblem ? 3000 : PAUSE),
    gap: () => GAP_MIN + GAP_PER_INSTANCE * store.instances.length,
  });
  store.addEventListener("members", refresh);
}
