// Keeps the store's status of the cluster current.

import { get } from "./api.js";
import { here } from "./place.js";
import { poll, surveyPause } from "./poll.js";

export function followCluster(store) {
  const refresh = poll(store, { read, show: (status, error) => store.setCluster(status, error), pause: () => surveyPause(store) });
  addEventListener("acted", refresh);
  addEventListener("hashchange", refresh);
}

/** Return the status with its `time`, and with `resources` if a card needs them. Its `failed` lacks the members that are switched off. */
async function read(options) {
  const time = Date.now();
  const status = await get("v1/cluster", options);
  const off = new Set(status.switched_off);
  const failed = status.failed.filter((name) => !off.has(name));
  const isNeeded = failed.length && (here().view === "problems" || failed.includes(here().member));
  const { resources = [] } = isNeeded ? await get("v1/resources", options).catch(() => ({})) : {};
  return { ...status, time, failed, resources };
}
