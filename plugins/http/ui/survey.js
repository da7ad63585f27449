// Keeps the store's status of the cluster current, but only while somebody looks: the node asks all members.

import { get } from "./api.js";
import { here } from "./place.js";

const PAUSE_MIN = 3000; // milliseconds between two surveys
const PAUSE_PER_MEMBER = 30; // each member gets a question

/** Return the milliseconds to wait before all members are asked again. */
export const surveyPause = (store) => PAUSE_MIN + PAUSE_PER_MEMBER * store.members.size;

export function followCluster(store) {
  let timer;
  let isDue = false;
  let isReading = false;
  async function refresh() {
    isDue = true;
    if (isReading) return;
    clearTimeout(timer);
    isReading = true;
    while (isDue && !document.hidden) {
      isDue = false;
      try {
        store.setCluster(await read());
      } catch (error) {
        store.setCluster(undefined, error);
      }
    }
    isReading = false;
    if (!isDue) timer = setTimeout(refresh, surveyPause(store));
  }
  store.addEventListener("session", () => store.clusterError && refresh());
  addEventListener("acted", refresh);
  addEventListener("hashchange", refresh);
  document.addEventListener("visibilitychange", refresh);
  refresh();
}

/** Return the status, whose `failed` lacks the members that are switched off, with `resources` if a card needs them. */
async function read() {
  const status = await get("v1/cluster");
  const off = new Set(status.switched_off);
  const failed = status.failed.filter((name) => !off.has(name));
  const isNeeded = failed.length && (here().view === "problems" || failed.includes(here().member));
  const { resources = [] } = isNeeded ? await get("v1/resources").catch(() => ({})) : {};
  return { ...status, failed, resources };
}
