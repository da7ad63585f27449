// What the page knows of the cluster. Views listen for "change" and read it.

const EVENTS_MAX = 500;
const FLASH = 2500; // milliseconds for which a change is highlighted
const STATUS = {
  "member-join": "alive", "member-leave": "left", "member-failed": "failed",
};
const SERVICES_TAG = "svc~";
const TROUBLES = ["failed", "critical", "warning", "maint"];
export const HEALTHS = ["passing", "warning", "critical", "maint"];

export class Store extends EventTarget {
  members = new Map();
  sorted = []; // trouble first, then by name
  events = []; // user events and queries, the newest first
  isConnected = false;
  instances = []; // trouble first, then by name
  byService = new Map();
  byNode = new Map();
  expected = new Map(); // how many instances a service should have
  #expectedBy = {}; // the same, as "node" and "cluster" have last said it
  catalogProblem; // why the instances may be outdated; undefined until they can be read
  cluster; // the last survey of all members; undefined until the first answer, and after an error
  clusterError; // why that survey has failed
  #switchedOff = new Set(); // the members that have gone away during their maintenance
  session; // the user and the right; undefined until they are read
  #listed = []; // the instances in the catalog
  #missing = []; // those of missing members that the catalog no longer has
  #missingAsSent = "[]";

  get isAdmin() {
    return this.session?.right === "admin";
  }

  setSession(session) {
    if (JSON.stringify(session) === JSON.stringify(this.session)) return;
    this.session = session;
    this.dispatchEvent(new Event("session"));
    this.#changed();
  }

  setConnected(isConnected) {
    this.isConnected = isConnected;
    this.#changed();
  }

  /** Take in an event of the stream. */
  happened(kind, data) {
    if (kind === "snapshot") {
      this.members = new Map(data.members.map((member) => [member.name, this.#judged(member)]));
    } else if (kind === "member-reap") {
      for (const { name } of data.members) this.members.delete(name);
    } else if (kind.startsWith("member-")) {
      for (const member of data.members) this.#update(member, STATUS[kind], data.time);
    }
    if (kind === "snapshot" || kind.startsWith("member-")) this.#sort();
    if (kind.startsWith("member-")) setTimeout(() => this.#changed(), FLASH); // highlights end
    if (kind === "reset") this.events = [];
    else if (!data.members && !this.events.some((event) => event.id === data.id)) {
      this.events.unshift({ kind, ...data });
      this.events.length = Math.min(this.events.length, EVENTS_MAX);
    }
    this.#changed();
  }

  /** Take in the instances of these members, or of all if `nodes` is null. */
  setInstances(fresh, nodes) {
    const replaced = new Set(nodes);
    this.#listed = (nodes ? this.#listed.filter(({ node }) => !replaced.has(node)) : []).concat(fresh.map(described));
    this.#group();
  }

  /** Take in the instances of missing members, so that a service that is down does not vanish. */
  setMissingInstances(missing) {
    if (JSON.stringify(missing) === this.#missingAsSent) return;
    this.#missingAsSent = JSON.stringify(missing);
    this.#missing = missing.map(described);
    this.#group();
  }

  /** Take in a survey of all members, or the error that it has met. */
  setCluster(status, error) {
    [this.cluster, this.clusterError] = [status, error];
    this.setExpectedInstances("cluster", status?.expected_instances ?? {});
    if (status && JSON.stringify(status.switched_off) !== JSON.stringify([...this.#switchedOff])) {
      this.#switchedOff = new Set(status.switched_off);
      this.#group();
    }
    this.#changed();
  }

  /** Take the numbers of this node or of the whole cluster. The higher one counts. */
  setExpectedInstances(source, counts) {
    this.#expectedBy[source] = counts;
    const all = Object.values(this.#expectedBy).flatMap(Object.entries);
    const expected = new Map(all.sort(([a, m], [b, n]) => compare(a, b) || m - n));
    if (JSON.stringify([...expected]) === JSON.stringify([...this.expected])) return;
    this.expected = expected;
    this.#group();
  }

  /** Return a service's name, healthy instances, and how many it has or should have. */
  tally(key) {
    const instances = this.byService.get(key) ?? [];
    const total = Math.max(instances.length, this.expected.get(key) ?? 0);
    return { name: instances[0]?.name ?? key, instances, healthy: instances.filter(isHealthy).length, total };
  }

  #group() {
    const listed = new Set(this.#missing.length ? this.#listed.map(({ node }) => node) : []);
    const instances = this.#listed.concat(this.#missing.filter(({ node }) => !listed.has(node)))
      .map((each) => (this.#isSwitchedOff(this.members.get(each.node) ?? { name: each.node }) ? described({ ...each, health: "maint" }) : each));
    this.instances = instances.sort((a, b) =>
      rank(a.health) - rank(b.health) || byName(a, b) || compare(a.node, b.node));
    this.byService = Map.groupBy(instances, ({ name }) => name.toLowerCase());
    this.byNode = Map.groupBy(instances, ({ node }) => node);
    for (const [name, member] of this.members) this.members.set(name, this.#judged(member));
    this.#sort();
    this.dispatchEvent(new Event("catalog"));
    this.#changed();
  }

  setCatalogProblem(text) {
    this.catalogProblem = text;
    this.#changed();
  }

  /** Take in round-trip times, which change too often to be events. */
  measured(members) {
    for (const { name, rtt_ms } of members) {
      const member = this.members.get(name);
      if (member) member.rtt_ms = rtt_ms;
    }
    this.#changed();
  }

  #update(member, status, time) {
    const before = this.members.get(member.name) ?? {};
    const since = status && status !== before.status ? time : before.since;
    this.members.set(member.name, this.#judged({ ...before, since, ...member, changedAt: performance.now() }));
  }

  #judged(member) {
    const found = judged(member, this.byNode.get(member.name));
    return this.#isSwitchedOff(member) ? { ...found, state: "maint", health: "switched off" } : found;
  }

  /** The survey may be older than the member's return. */
  #isSwitchedOff = ({ name, status }) => status !== "alive" && this.#switchedOff.has(name);

  #sort() {
    this.sorted = [...this.members.values()].sort((a, b) => rank(a.state) - rank(b.state) || byName(a, b));
  }

  #changed() {
    this.dispatchEvent(new Event("change"));
  }
}

const rank = (state) => (TROUBLES.includes(state) ? TROUBLES.indexOf(state) : TROUBLES.length);
const compare = (a, b) => (a > b) - (a < b);
const byName = (a, b) => compare(a.name, b.name);
const pairs = (tags) => Object.entries(tags).map(([key, value]) => `${key}=${value}`);

/** Return the text that filters search. */
const wordsOf = (...texts) => texts.flat().join("\n").toLowerCase();

/** Add an instance's `endpoint`, `status` and `words`. An overdue one is down, so all views show it as critical. */
function described(instance) {
  const { name, id, node, address, port, tags, meta } = instance;
  const health = instance.is_overdue ? "critical" : instance.health;
  const host = address.includes(":") ? `[${address}]` : address;
  const endpoint = port ? `${host}:${port}` : host;
  return { ...instance, endpoint, health, status: health, words: wordsOf(name, id, node, endpoint, health, tags, pairs(meta)) };
}

/** Add a member's `state`, which gives its colour, its `health` in words, and `words`. */
function judged(member, instances = []) {
  const { [SERVICES_TAG]: _, ...tags } = member.tags ?? {};
  let state = member.status;
  let health = "";
  if (state === "alive" && (instances.length || "health" in tags)) {
    const own = HEALTHS.find((each) => each === (tags.health ?? "passing")) ?? "warning";
    state = health = own;
    if ((own !== "maint" || instances[0]?.is_overdue) && rank(instances[0]?.health) < rank(own)) {
      state = instances[0].health;
      health = `${instances.filter((each) => each.health === state).length} of ${instances.length} ${state}`;
    }
  }
  return { ...member, tags, state, health, words: wordsOf(member.name, member.address, member.status, state, pairs(tags)) };
}

/** Whether a member has changed so recently that it is highlighted. */
export const isFresh = (member) => performance.now() - (member.changedAt ?? -FLASH) < FLASH;

/** Whether clients should use an instance. */
export const isHealthy = ({ health }) => health === "passing" || health === "warning";
