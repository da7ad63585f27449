// What is wrong in the whole cluster, as `serfctl status -all` lists it.

import { removeButton, returnButton } from "./actions.js";
import { get } from "./api.js";
import { counted, dot, h, inNextFrame, setChildren, some } from "./dom.js";
import { here, link } from "./place.js";

const PAUSE_MIN = 3000; // milliseconds between two surveys
const PAUSE_PER_MEMBER = 30; // each member gets a question
const FINDINGS_MAX = 50; // in each section
const AUTHORS = { operator: "an operator", deploy: "a deploy", shutdown: "a shutdown" };

export class ClusterProblems extends HTMLElement {
  #store;
  #status; // undefined until the first answer, and after an error
  #error = "";
  #timer;
  #isReading = false;
  #isOutdated = false;
  #drawn = new Map(); // sections by their markup
  #draw = inNextFrame(() => this.#drawNow());

  setUp(store) {
    this.#store = store;
    store.addEventListener("change", this.#draw);
    store.addEventListener("session", () => this.#error && this.refresh());
    addEventListener("acted", () => this.refresh());
    document.addEventListener("visibilitychange", () => this.refresh());
  }

  /** Ask now and then again, but only while somebody looks: the node asks all members. */
  async refresh() {
    this.#isOutdated = true;
    if (this.#isReading) return;
    clearTimeout(this.#timer);
    this.#isReading = true;
    // The view of the services needs the numbers that other members expect.
    while (this.#isOutdated && (!this.hidden || here().view === "services") && !document.hidden) {
      this.#isOutdated = false;
      try {
        [this.#status, this.#error] = [await get("v1/cluster"), ""];
      } catch (error) {
        [this.#status, this.#error] = [undefined, error.message];
      }
      this.#store.setExpectedInstances("cluster", this.#status?.expected_instances ?? {});
      this.#draw();
    }
    this.#isReading = false;
    if (this.#isOutdated) return;
    this.#timer = setTimeout(() => this.refresh(), PAUSE_MIN + PAUSE_PER_MEMBER * this.#store.members.size);
  }

  #drawNow() {
    if (this.hidden) return;
    const [store, status] = [this.#store, this.#status];
    if (!status || store.catalogProblem === undefined) {
      this.replaceChildren(h("p", { class: "empty" }, this.#error || "Asking the members …"));
      return;
    }
    const services = servicesOf(status, store);
    const faults = faultsOf(status, services);
    // A URL that names no view opens this one only if something is wrong.
    if (!here().view) location.replace(faults.length ? "#problems" : "#members");
    const asked = status.answered + status.silent.length + status.older.length;
    const resultsOf = resultsIn(status.problems);
    const sections = [
      h("div", { class: "verdict" },
        h("h1", {}, dot(faults.length ? "critical" : "passing"), faults.join(", ") || "No problems"),
        h("span", {}, `${status.answered} of ${counted(asked, "member")} answered`)),
      status.doubt && finding("warning", "This node cannot tell what is down", `${status.doubt}. Wait, or open another member.`),
      section("Services", services, (each) => service(each, instancesOf(each, status.outages).flatMap(resultsOf))),
      section("Failed members", status.failed, (name) => failed(name, status.outages, resultsOf(`member ${name}`))),
      section("Problems", status.problems.filter((each) => !each.due_to), (each) => problem(each, resultsOf(`${each.kind} ${each.subject}`))),
      section("Not heard", unheard(status), ([state, names, text]) => finding(state, [members(names), `: ${text}`])),
      section("In maintenance", status.maintenance, maintenance),
      section("Deploys under way", status.deploys, deploy),
    ].filter(Boolean);
    if (!store.isAdmin) for (const each of sections.flatMap((it) => [...it.querySelectorAll("button")])) each.remove();
    // An equal section stays, with the user's selection and focus.
    this.#drawn = new Map(sections.map((each) => [each.outerHTML, this.#drawn.get(each.outerHTML) ?? each]));
    setChildren(this, [...this.#drawn.values()]);
  }
}

/** Return the services that are down or have critical instances, those that are down first. */
function servicesOf({ outages }, store) {
  const down = new Set(outages.filter(({ kind }) => kind === "service").map(({ service }) => service));
  const seen = new Set(outages.filter(({ kind }) => kind === "instance").map(({ service }) => service));
  return [...new Set([...store.byService.keys(), ...down])].map((key) => {
    const { name, instances, healthy, total } = store.tally(key);
    const critical = instances.filter(({ health }) => health === "critical");
    const isDown = !healthy && down.has(key);
    return { name, total, healthy, isDown, critical, hasVanished: isDown && !seen.has(key) };
  }).filter(({ critical, hasVanished }) => critical.length || hasVanished).sort((a, b) => b.isDown - a.isDown);
}

/** Return what is wrong, each kind with its count. */
function faultsOf({ problems, silent, failed, outages: derived, doubt }, services) {
  const errors = problems.filter(({ severity }) => severity === "error").length;
  const outages = problems.filter((each) => each.severity !== "error" && each.is_outage).length;
  const down = services.filter(({ isDown }) => isDown).length;
  const faults = Object.entries({
    error: errors, outage: outages, warning: problems.length - errors - outages,
    "silent member": silent.length, "failed member": failed.length,
    "critical instance": services.reduce((sum, { critical }) => sum + critical.length, 0),
  }).filter(([, count]) => count).map(([noun, count]) => counted(count, noun));
  if (down) faults.push(`${counted(down, "service")} down`);
  if (!faults.length && derived.length) return [counted(derived.length, "outage")]; // the catalog may be behind
  return faults.length || !doubt ? faults : ["Unknown what is down"];
}

const section = (title, items, draw) =>
  items.length > 0 && h("section", { "aria-label": title },
    h("h2", {}, title), items.slice(0, FINDINGS_MAX).map(draw),
    items.length > FINDINGS_MAX && h("p", {}, `${items.length - FINDINGS_MAX} more are in serfctl status -all.`));

const finding = (state, text, remedy, ...buttons) =>
  h("div", { class: `finding ${state}` }, h("div", {}, text, remedy && h("div", { class: "remedy" }, remedy)), buttons);

const members = (names) => some(names, (member) => link({ view: "problems", member }, member));

/** Return a function that draws the problems which follow from a cause, the first time it is named. */
function resultsIn(problems) {
  const byCause = Map.groupBy(problems, (each) => each.due_to);
  return (name) => {
    const results = byCause.get(name) ?? [];
    byCause.delete(name);
    return results.slice(0, FINDINGS_MAX).map((each) => h("div", {}, "As a result, on ", members(each.members), `: ${each.cause}`));
  };
}

function problem({ severity, cause, remedy, members: names, nodes, is_outage: isOutage }, results) {
  const where = nodes.join(" or ") || (names.length > 1 ? "each" : names[0]);
  return finding(severity === "error" || isOutage ? "critical" : "warning", [members(names), `: ${cause}`], [`On ${where}: ${remedy}`, ...results]);
}

/** Return the names by which problems refer to a service's instances that are down. */
const instancesOf = ({ name }, outages) =>
  outages.filter((each) => each.instance && each.service === name.toLowerCase())
    .map(({ service: key, instance, member }) => `instance ${key}/${instance} on ${member}`);

function service({ name, total, healthy, isDown, critical }, results) {
  const places = some(critical, ({ node, id }) =>
    link({ view: "problems", member: node, instance: id }, id === name ? node : `${id} on ${node}`));
  return finding("critical",
    [link({ view: "services", name }, name), total ? `: ${healthy} of ${total} healthy` : ": no instance"],
    critical.length
      ? [isDown && "It is down: repair an instance, or start another. ", "Critical: ", places, ...results]
      : "It is down: start an instance. If it is retired, set it to 0 in expected_instances.");
}

function failed(name, outages, results) {
  const cause = outages.find(({ kind, member }) => kind === "member" && member === name)?.cause;
  const state = cause?.startsWith(name) ? cause.slice(name.length) : " has failed";
  return finding("failed", [members([name]), state], ["Start serfd there. If it is gone for good, remove it.", ...results],
    removeButton(name, { prune: false }), removeButton(name, { prune: true }));
}

const unheard = ({ silent, older, omitted }) => [
  ["critical", silent, "no answer; run serfctl doctor with the member's name"],
  ["left", older, "Serf or an older serfd, which only answers serfctl status there"],
  ...Object.entries(omitted).map(([name, count]) => ["warning", [name], `${count} more; see serfctl status there`]),
].filter(([, names]) => names.length);

/** Of several members, each is returned from its own dialog. */
function maintenance({ name, author, by, reason, is_ending: isEnding, members: names }) {
  const why = `By ${by || (AUTHORS[author] ?? author)}${isEnding ? ", until the checks pass" : ""}: ${reason || "no reason given"}`;
  return finding("maint", [name && `${name} on `, members(names)], author ? why : "Author and reason are only known there.",
    names.length === 1 && returnButton(names[0], name));
}

const deploy = ({ run, job, steps }) =>
  finding("taking", `Job ${job}, run ${run}`,
    [...Map.groupBy(Object.keys(steps), (name) => steps[name])].map(([step, names]) => h("div", {}, `${step} on `, members(names))));

customElements.define("cluster-problems", ClusterProblems);
