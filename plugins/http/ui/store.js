// What the page knows of the cluster. Views listen for "change" and read it.

import { byName, compare, described, judged, rank } from "./health.js";
import { sentenceOf } from "./sentences.js";

const QUERIES_MAX = 500;
const CHECK_QUERIES = ["_checks", "_health"]; // the page's own questions
const RIGHTS = ["none", "read", "write", "admin"];
const FLASH = 2500; // milliseconds for which a change is highlighted
const STATUS = {
  "member-join": "alive", "member-leave": "left", "member-failed": "failed",
};

export class Store extends EventTarget {
  contact = { state: "connecting" }; // or live, locked, or lost with `why` and `confirmedAt`
  nodeName = "";
  lastEvent = ""; // the id up to which the members follow the stream; empty while they need a snapshot
  members = new Map();
  #streamed = new Map(); // the members as the stream has them
  #roundTrips = new Map();
  sorted = []; // trouble first, then by name
  failed = []; // the names of the failed members that are not switched off
  queries = []; // the newest first
  maintenanceSince = new Map(); // by member, if the stream has brought its beginning
  instances = []; // trouble first, then by name
  byService = new Map();
  byNode = new Map();
  expected = new Map(); // how many instances a service should have
  #expectedBy = {}; // the same, as "node" and "cluster" have last said it
  catalogProblem; // why the instances may be outdated; empty if they are current, undefined while they are read
  cluster; // the last survey of all members; undefined unless it is current
  clusterError; // why that survey has failed
  #switchedOff = new Set(); // the members that have gone away during their maintenance
  #surveyedAsFailed = new Set(); // those that a survey lists, and that no event has mentioned since
  session; // the user and the right; undefined until they are read
  #listed = []; // the instances in the catalog
  #missing = []; // those of missing members that the catalog no longer has
  #missingAsSent = "[]";

  get isAdmin() {
    return this.session?.right === "admin";
  }

  /** Whether this node has just confirmed the members and their instances. */
  get isCurrent() {
    return this.contact.state === "live" && this.catalogProblem === "";
  }

  setSession(session) {
    if (JSON.stringify(session) === JSON.stringify(this.session)) return;
    const change = this.session ? standingOf(session) - standingOf(this.session) : 0;
    this.session = session;
    if (change) this.dispatchEvent(new Event(change > 0 ? "promoted" : "demoted"));
    this.dispatchEvent(new Event("session"));
    this.#changed();
  }

  setContact(contact) {
    if (JSON.stringify(contact) === JSON.stringify(this.contact)) return;
    const isNew = contact.state !== this.contact.state;
    this.contact = contact;
    if (isNew) this.dispatchEvent(new Event("contact"));
    this.#changed();
  }

  /** Take in this node's name, and the instances that it misses and expects. */
  setStatus({ name, missing_instances: missing = [], expected_instances: expected = {} }) {
    this.nodeName = name;
    this.#setMissingInstances(missing);
    this.#setExpectedInstances("node", expected);
  }

  /** Whether the stream has brought the event with this id. */
  hasReached(id) {
    const [have, wanted] = [this.lastEvent, id].map(parseId);
    return have.epoch === wanted.epoch && have.number >= wanted.number;
  }

  /** Take in a record of the stream. One from the past, as before a snapshot, changes no member. */
  happened({ kind, id = "", data }) {
    if (kind === "reset" || (id && this.lastEvent && parseId(id).epoch !== parseId(this.lastEvent).epoch)) {
      this.lastEvent = "";
      this.queries = [];
      this.maintenanceSince.clear();
    }
    const isNext = Boolean(id && this.lastEvent) && !this.hasReached(id);
    if (isNext || kind === "snapshot") this.lastEvent = id;
    if (kind === "user" || kind === "user-elsewhere") this.dispatchEvent(new Event("user-event"));
    if (kind === "query" && !CHECK_QUERIES.includes(data.name)) this.#rememberQuery(id, data);
    if (kind === "member-update") this.#noteMaintenance(data);
    if (kind === "snapshot") {
      this.#streamed = new Map(data.members.map((member) => [member.name, member]));
      this.#membersChanged();
    } else if (isNext && kind?.startsWith("member-")) {
      for (const member of data.members) this.#update(member, kind, data.time);
      setTimeout(() => this.#changed(), FLASH); // highlights end
      this.#membersChanged(data.members);
    }
    this.dispatchEvent(new Event("progress"));
  }

  /** Take in the instances of these members, or of all if `nodes` is null. */
  setInstances(fresh, nodes) {
    const replaced = new Set(nodes);
    this.#listed = (nodes ? this.#listed.filter(({ node }) => !replaced.has(node)) : []).concat(fresh.map(described));
    this.#group();
  }

  /** Take in the instances of missing members, so that a service that is down does not vanish. */
  #setMissingInstances(missing) {
    if (JSON.stringify(missing) === this.#missingAsSent) return;
    this.#missingAsSent = JSON.stringify(missing);
    this.#missing = missing.map(described);
    this.#group();
  }

  /** Take in a survey of all members, or the error that it has met. */
  setCluster(status, error) {
    [this.cluster, this.clusterError] = [status, error];
    if (status) {
      const missing = () => JSON.stringify([[...this.#switchedOff], [...this.#surveyedAsFailed]]);
      const before = missing();
      this.#switchedOff = new Set(status.switched_off);
      this.#surveyedAsFailed = new Set(status.failed);
      if (missing() !== before) this.#group();
      this.#setExpectedInstances("cluster", status.expected_instances);
    }
    this.#changed();
  }

  /** Take the numbers of this node or of the whole cluster. The higher one counts. */
  #setExpectedInstances(source, counts) {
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
      .map((each) => (this.#isSwitchedOff(this.#streamed.get(each.node) ?? { name: each.node }) ? described({ ...each, health: "maint" }) : each));
    this.instances = instances.sort((a, b) =>
      rank(a.health) - rank(b.health) || byName(a, b) || compare(a.node, b.node));
    this.byService = Map.groupBy(instances, ({ name }) => name.toLowerCase());
    this.byNode = Map.groupBy(instances, ({ node }) => node);
    this.#judge();
    this.dispatchEvent(new Event("catalog"));
    this.#changed();
  }

  setCatalogProblem(text) {
    this.catalogProblem = text;
    this.#changed();
  }

  /** Take in round-trip times, which change too often to be events. */
  setRoundTrips(members) {
    this.#roundTrips = new Map(members.map(({ name, rtt_ms: rtt }) => [name, rtt]));
    for (const [name, member] of this.members) member.rtt_ms = this.#roundTrips.get(name);
    this.#changed();
  }

  #rememberQuery(id, query) {
    const others = this.queries.filter((each) => each.id !== id); // a login may bring it again, with more
    this.queries = [{ id, time: query.time, text: sentenceOf("query", query) }, ...others].slice(0, QUERIES_MAX);
    this.#changed();
  }

  #noteMaintenance({ changes = [], time }) {
    for (const { member, after } of changes.filter(({ kind, name }) => kind === "tag" && name === "health")) {
      if (after === "maint") this.maintenanceSince.set(member, time);
      else this.maintenanceSince.delete(member);
    }
  }

  #update(member, kind, time) {
    const before = this.#streamed.get(member.name) ?? {};
    const since = STATUS[kind] && STATUS[kind] !== before.status ? time : before.since;
    if (kind === "member-reap") this.#streamed.delete(member.name);
    else this.#streamed.set(member.name, { since, ...member, changedAt: performance.now() });
    if (kind === "member-reap" || member.tags.health !== "maint") this.maintenanceSince.delete(member.name);
    if (kind !== "member-update") this.#surveyedAsFailed.delete(member.name);
    if (kind === "member-reap") this.#switchedOff.delete(member.name);
  }

  #membersChanged(changed) {
    this.#judge(changed?.map(({ name }) => name));
    this.dispatchEvent(new Event("members"));
    this.#changed();
  }

  /** Derive these members anew, or else all, from the stream, the survey and the instances. */
  #judge(names) {
    if (!names) this.members = new Map();
    for (const name of names ?? new Set([...this.#streamed.keys(), ...this.#surveyedAsFailed, ...this.#switchedOff])) {
      const member = this.#known(name);
      if (member) this.members.set(name, this.#judged(member));
      else this.members.delete(name);
    }
    this.sorted = [...this.members.values()].sort((a, b) => rank(a.state) - rank(b.state) || byName(a, b));
    // Only a survey can tell whether a member that has failed in maintenance is switched off.
    const isFailed = ({ name, state, tags }) => state === "failed" && (tags.health !== "maint" || this.#surveyedAsFailed.has(name));
    this.failed = this.sorted.filter(isFailed).map(({ name }) => name);
  }

  /** The stream lacks a member that has failed before this node's restart, and one that is overdue has left. */
  #known(name) {
    const member = this.#streamed.get(name);
    const isFailed = this.#surveyedAsFailed.has(name);
    if (member) return isFailed && member.status === "left" ? { ...member, status: "failed" } : member;
    return isFailed || this.#switchedOff.has(name) ? { name, address: "", status: "failed" } : undefined;
  }

  #judged(member) {
    const found = judged({ ...member, rtt_ms: this.#roundTrips.get(member.name) }, this.byNode.get(member.name));
    return this.#isSwitchedOff(member) ? { ...found, state: "maint", health: "switched off" } : found;
  }

  /** The survey may be older than the member's return. */
  #isSwitchedOff = ({ name, status }) => status !== "alive" && this.#switchedOff.has(name);

  #changed() {
    this.dispatchEvent(new Event("change"));
  }
}

/** Rank a session. With the same right, a named user ranks above an anonymous one. */
const standingOf = ({ user, right }) => 2 * RIGHTS.indexOf(right) + (user ? 1 : 0);

/** Split an event's id: its `epoch` differs in each run of the plugin. */
function parseId(id) {
  const [epoch, number] = id.split("-");
  return { epoch, number: Number(number) };
}

/** Whether a member has changed so recently that it is highlighted. */
export const isFresh = (member) => performance.now() - (member.changedAt ?? -FLASH) < FLASH;

/** Whether clients should use an instance. */
export const isHealthy = ({ health }) => health === "passing" || health === "warning";
