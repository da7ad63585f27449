// The list of members.

import { age, clock, dot, h, tagList } from "./dom.js";
import { FilteredList } from "./list.js";
import { isFresh } from "./store.js";

export class MemberList extends FilteredList {
  label = "members";
  hint = "Name, address or tag, such as role=web";
  headings = { name: "Name", address: "Address", state: "Health", tags: "Tags", since: "Status", rtt: "Round trip" };
  statuses = ["alive", "failed", "leaving", "left"];
  shown = new Set(["alive", "failed", "leaving"]);

  items = () => this.store.sorted;
  look = (member) => `${member.state}${isFresh(member) ? " fresh" : ""}`;
  signature = (member) => [member, age(member.since)];
  place = ({ name }) => ({ view: "members", member: name });

  cells = (member) => ({
    name: [dot(member.state), member.name], address: member.address, state: member.health,
    tags: tagList(member.tags), rtt: member.status === "alive" && roundTrip(member.rtt_ms),
    since: h("span", { title: clock(member.since) }, `${member.status} ${age(member.since)}`),
  });

  reason() {
    if (!this.store.sorted.length) return "Waiting for this node …";
    return "No member matches. Change the filter, or choose other statuses.";
  }
}

/** Return a round-trip time for people: "0.41 ms"; an empty string if it is unknown. */
export const roundTrip = (ms) => (ms == null ? "" : `${ms < 10 ? ms.toFixed(2) : Math.round(ms)} ms`);

customElements.define("member-list", MemberList);
