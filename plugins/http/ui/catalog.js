// Keeps the store's instances current. A request that waits would take a connection from each tab.

import { get } from "./api.js";

const PAUSE_MIN = 300; // milliseconds between two reads
const PAUSE_PER_INSTANCE = 0.02; // the page sorts and groups all instances after each change
const INTERVAL = 15_000; // trust and reloads change the answer without an event

/** Return a function to call whenever the instances may have changed. */
export function followCatalog(store) {
  let isDue = false;
  let isReading = false;
  let known = "";
  async function outdated() {
    isDue = true;
    if (isReading) return;
    isReading = true;
    while (isDue && !document.hidden) {
      isDue = false;
      try {
        const { index, nodes, instances } = await get(`v1/services?since=${known}`);
        if (index !== known) store.setInstances(instances, nodes);
        known = index;
        store.setCatalogProblem("");
      } catch (error) {
        store.setCatalogProblem(error.status === 401 ? undefined : error.message);
      }
      await new Promise((wake) => setTimeout(wake, PAUSE_MIN + PAUSE_PER_INSTANCE * store.instances.length));
    }
    isReading = false;
  }
  setInterval(outdated, INTERVAL);
  document.addEventListener("visibilitychange", outdated);
  return outdated;
}
