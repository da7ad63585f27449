// The stream of events. The visible tabs of a browser share one: browsers allow six connections to a server.

import { keepConnected, stream } from "./api.js";
import { elapsed } from "./contact.js";

// Tabs stay open during an upgrade, so the name must change whenever the messages between tabs do.
const NAME = `serfd 3 ${new URL(".", location.href).pathname}`;
const QUIET = 2000; // milliseconds without a byte after which a stream that lags behind counts as dead

/** Pass every record to the store, first a snapshot of the members. Return a function to call if it lags behind. */
export function follow(store) {
  // Without HTTPS a browser offers no locks to pages of other hosts. Each tab then has its own stream.
  const channel = navigator.locks && new BroadcastChannel(NAME);
  let connection; // in the tab that has the stream
  let candidacy; // aborts this tab's hold of the stream, or its wait for it

  function lead(signal) {
    if (signal.aborted) return undefined;
    connection = new Connection(store, (record) => channel?.postMessage({ record }));
    return new Promise((release) => signal.addEventListener("abort", () => {
      connection.close();
      connection = undefined;
      release();
    }));
  }

  // A browser may freeze a hidden tab, so the others must not depend on it.
  function standOrResign() {
    const isWanted = !document.hidden && store.contact.state !== "locked";
    if (isWanted === Boolean(candidacy)) return;
    candidacy?.abort();
    candidacy = isWanted ? new AbortController() : undefined;
    if (!candidacy) return;
    const { signal } = candidacy;
    if (channel) navigator.locks.request(NAME, { signal }, () => lead(signal)).catch(() => {});
    else lead(signal);
    catchUp();
  }

  function catchUp(needsSnapshot = !store.lastEvent) {
    const lag = { needsSnapshot };
    if (connection) connection.catchUp(lag);
    else if (candidacy) channel.postMessage({ lag });
  }

  channel?.addEventListener("message", ({ data: { lag, record } }) => {
    if (lag) connection?.catchUp(lag);
    else if (!connection && store.contact.state !== "locked") store.happened(record);
  });
  document.addEventListener("visibilitychange", standOrResign);
  store.addEventListener("contact", standOrResign);
  store.addEventListener("promoted", () => catchUp(true)); // a stream keeps the user with whom it began
  standOrResign();
  return catchUp;
}

/** Keeps a stream open that continues after the store's last event. */
class Connection {
  #store;
  #share;
  #needsSnapshot;
  #heardAt; // undefined while it connects

  constructor(store, share) {
    this.#store = store;
    this.#share = share;
    this.#needsSnapshot = !store.lastEvent;
    this.#open();
  }

  /** Connect anew, unless what a tab lacks is on its way. */
  catchUp({ needsSnapshot }) {
    const isWorking = !this.#heardAt || elapsed(this.#heardAt) < QUIET;
    if (isWorking && (this.#needsSnapshot || !needsSnapshot)) return;
    this.#needsSnapshot ||= needsSnapshot;
    this.close();
    this.#open();
  }

  #open() {
    this.close = keepConnected((signal) => {
      const since = this.#needsSnapshot ? "" : this.#store.lastEvent;
      const query = new URLSearchParams({ types: "*,user-elsewhere", snapshot: 1, history: 3072, since });
      this.#heardAt = undefined;
      return stream("GET", `v1/events?${query}`, { signal, heard: () => (this.#heardAt = Date.now()) }, (record) => {
        if (record.kind === "snapshot") this.#needsSnapshot = false;
        this.#store.happened(record);
        this.#share(record);
      });
    });
  }
}
