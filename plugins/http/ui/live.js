// The stream of events. All tabs of a browser share one: browsers allow six connections to a server.

const KINDS = [
  "snapshot", "reset", "member-join", "member-leave", "member-failed", "member-update",
  "member-reap", "user", "query",
];
const NAME = `serfd ${new URL(".", location.href).pathname}`;

/**
 * Call `happened(kind, data)` for every event, first with a snapshot of the members, and
 * `connected(isConnected)` when the connection changes. Return a function that connects again.
 */
export function follow(happened, connected) {
  if (!navigator.locks || !window.BroadcastChannel) {
    return open(happened, connected); // without HTTPS a browser offers no locks to pages of other hosts
  }
  const channel = new BroadcastChannel(NAME);
  let isLeader = false;
  channel.onmessage = ({ data: message }) => {
    if (isLeader && message.asks) leader.greet();
    if (isLeader || message.asks) return;
    if ("isConnected" in message) connected(message.isConnected);
    else happened(message.kind, message.data);
  };
  channel.postMessage({ asks: true });
  const leader = { greet() {} };
  // The tab that holds the lock has the connection. When it is closed, the next one gets the lock.
  navigator.locks.request(NAME, () => {
    isLeader = true;
    const share = (message) => channel.postMessage(message);
    leader.greet = open(
      (kind, data) => { happened(kind, data); share({ kind, data }); },
      (isConnected) => { connected(isConnected); share({ isConnected }); },
    );
    return new Promise(() => {}); // until the tab is closed
  });
  return () => (isLeader ? leader.greet() : channel.postMessage({ asks: true }));
}

/** Open the connection; return a function that starts it again, with a new snapshot. */
function open(happened, connected) {
  let source, retry;
  const start = () => {
    clearTimeout(retry);
    source?.close();
    source = new EventSource("v1/events?snapshot=1&history=200");
    source.onopen = () => connected(true);
    source.onerror = () => {
      connected(false);
      // A browser tries again by itself, but not after an answer that is an error.
      if (source.readyState === EventSource.CLOSED) retry = setTimeout(start, 5000);
    };
    for (const kind of KINDS) {
      source.addEventListener(kind, ({ data, lastEventId }) =>
        happened(kind, { ...JSON.parse(data), id: lastEventId }));
    }
  };
  start();
  return start;
}
