// The version that each member has of each service, and the last deploys, as `serfctl deploys` lists them.

import { get } from "./api.js";
import { h, inNextFrame, setChildren, some } from "./dom.js";
import { troubledServices } from "./faults.js";
import { link } from "./place.js";
import { poll, surveyPause } from "./poll.js";

const VERSIONS = {
  current: ["passing", "The last successful deploy"],
  behind: ["warning", "Has missed the last successful deploy"],
  ahead: ["taking", "From a deploy that has not succeeded"],
  incomplete: ["warning", "The job is running, or has failed"],
  unknown: ["left", "No deploy has run there"],
};
const RESULTS = { succeeded: "passing", failed: "critical", running: "taking" };

/** Poll the deploys of all members while a view is visible. */
export const pollDeploys = (store, view, show) =>
  poll(store, { read: (options) => get("v1/cluster/deploys", options), show, pause: () => surveyPause(store), isWanted: () => !view.hidden });

export class DeployList extends HTMLElement {
  #store;
  #found; // the last answer, or the error that took its place
  #drawn = new Map(); // sections by their markup
  #draw = inNextFrame(() => this.#drawNow());

  setUp(store) {
    this.#store = store;
    store.addEventListener("change", this.#draw);
    this.refresh = pollDeploys(store, this, (answer, error) => {
      this.#found = answer ?? error;
      this.#draw();
    });
  }

  #drawNow() {
    const [store, found] = [this.#store, this.#found];
    if (this.hidden) return;
    if (!found || found instanceof Error) {
      this.replaceChildren(h("p", { class: "empty" }, found?.message ?? "Asking the members …"));
      return;
    }
    const down = store.cluster ? troubledServices(store).filter(({ isDown }) => isDown) : [];
    const sections = sectionsOf(found, down);
    // An equal section stays, with the user's selection.
    this.#drawn = new Map(sections.map((each) => [each.outerHTML, this.#drawn.get(each.outerHTML) ?? each]));
    setChildren(this, [...this.#drawn.values()]);
  }
}

function sectionsOf({ services, unknown, silent }, down) {
  const isDown = (service) => down.some(({ name }) => name.toLowerCase() === service.toLowerCase());
  const unheard = [...new Set([...unknown, ...silent])].sort();
  return [
    ...services.flatMap(({ service, versions, deploys }) => [
      section(`Versions of ${service}`, grouped(versions, ({ deploy, state }) => `${deploy} ${state}`).map((each) => version(each, isDown(service)))),
      section(`Deploys of ${service}`, deploys.map(deploy)),
    ]),
    !services.length && h("p", { class: "empty" },
      "This tab lists only rolling deploys, which update one host at a time. No member that has answered has such a job, one with drain. ",
      "For a deploy that you send as an event, see Problems, or run serfctl deliveries -all."),
    unheard.length && section("Not known", [
      finding("left", members(unheard), "They are down or silent, lack the job, or run Serf.")]),
  ].filter(Boolean);
}

/** Return pairs of a value and the names of the members whose values have the same key. */
const grouped = (byMember, key) =>
  [...Map.groupBy(Object.keys(byMember), (name) => key(byMember[name])).values()].map((names) => [byMember[names[0]], names]);

const section = (title, items) =>
  h("section", { "aria-label": title }, h("h2", {}, title), items.length ? items : h("p", {}, "None"));

const finding = (state, text, details) =>
  h("div", { class: `finding ${state}` }, h("div", {}, text, h("div", { class: "remedy" }, details)));

const members = (names) => some(names, (member) => link({ view: "deploys", member }, member));

function version([{ deploy: id, version: shown, state }, names], isDown) {
  const [look, meaning] = VERSIONS[state] ?? ["left", state];
  const text = [h("strong", {}, shown || id || "nothing"), " on ", members(names)];
  return isDown ? finding("critical", text, `${meaning}. The service is down now.`) : finding(look, text, meaning);
}

function deploy({ id, job, version: shown, author, time, result, members: steps, left_out: leftOut, catch_ups: catchUps }) {
  const label = ({ step, text }) => (step === "failed" && text ? `failed (${text})` : step);
  const lines = (byMember, prefix) =>
    grouped(byMember, label).map(([each, names]) => h("div", {}, `${prefix}${label(each)} on `, members(names)));
  return finding(RESULTS[result] ?? "left",
    [h("strong", {}, shown || id), ` ${result}, `, new Date(time * 1000).toLocaleString(), author && `, by ${author}`],
    [h("div", {}, `Job ${job}, run ${id}`), lines(steps, ""),
      leftOut.length > 0 && h("div", {}, "left out: ", members(leftOut)), lines(catchUps, "catching up: ")]);
}

customElements.define("deploy-list", DeployList);
