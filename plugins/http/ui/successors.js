// Where the resources of a failed member, such as a shared address, are now.

import { clock, h, some } from "./dom.js";
import { link } from "./place.js";

/** Return the resources that a failed member held, and the others for which it is a candidate. Only a sticky one leaves its holder a tag. */
export function resourcesOf(member, store) {
  const resources = store.cluster?.failed.includes(member) ? store.cluster.resources : [];
  const tags = store.members.get(member)?.tags ?? {};
  const held = resources.filter(({ name }) => tags[`own-${name}`] === "1");
  const others = resources.filter((each) => !held.includes(each) && each.voters.includes(member) && !each.witnesses.includes(member));
  const brief = ({ plugin, name, holder, state, since }) => ({ plugin, name, holder, state, since: since && clock(since) });
  return { held: held.map(brief), others: others.map(brief) };
}

/** Return lines that say where the result of `resourcesOf` is. */
export const successors = ({ held, others }) => [
  held.map((each) => h("div", { class: "successor" }, whereIs(each), each.since && `, since ${each.since}`)),
  others.length > 0 && h("div", { class: "successor" }, "Resources for which it is a candidate: ", some(others, whereIs)),
];

function whereIs({ plugin, name, holder, state }) {
  const resource = link({ view: "owners", name: `${plugin}:${name}` }, name);
  if (!holder) return [resource, " has no holder"];
  return [resource, { taking: " is starting on ", releasing: " is stopping on " }[state] ?? " is on ", link({ view: "members", member: holder }, holder)];
}
