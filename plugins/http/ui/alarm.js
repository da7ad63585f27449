// The badge in the heading and the banner above a view. Both lead with the worst fault in the cluster.

import { counted, h, inNextFrame } from "./dom.js";
import { faultsOf, summaryOf } from "./faults.js";
import { href, link } from "./place.js";

const LINES_MAX = 3;

/** Return the two elements, which follow the store. */
export function alarm(store) {
  const badge = h("a", { class: "alarm" });
  const banner = h("ul", { class: "problems", "aria-label": "The worst problems of the cluster" });
  store.addEventListener("change", inNextFrame(() => {
    const faults = faultsOf(store);
    drawBadge(badge, faults);
    const leading = faults.some((each) => !each.isImplied) ? faults.filter((each) => !each.isImplied) : faults;
    drawBanner(banner, store.contact.state === "lost" ? [] : leading); // the notice says it
  }));
  return { badge, banner };
}

function drawBadge(badge, faults) {
  const [{ state = "", view = "problems" } = {}, summary] = [faults[0], summaryOf(faults)];
  const all = summary.join(", ");
  Object.assign(badge, { className: `alarm ${state}`, href: href({ view }), title: all, ariaLabel: all });
  if (badge.textContent !== (summary[0] ?? "")) badge.textContent = summary[0] ?? "";
}

function drawBanner(banner, faults) {
  const items = faults.slice(0, LINES_MAX).map(({ state, view, text }) => h("li", { class: state }, link({ view }, text)));
  if (faults.length > LINES_MAX) items.at(-1).append(" · ", h("span", {}, link({ view: "problems" }, counted(faults.length - LINES_MAX, "more problem"))));
  // Replacing equal markup would undo the user's selection.
  if (items.map((item) => item.outerHTML).join("") !== banner.innerHTML) banner.replaceChildren(...items);
}
