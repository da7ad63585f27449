// The page: a heading, the views, and the stream of events that they follow.

import { alarm } from "./alarm.js";
import { get } from "./api.js";
import { followCatalog } from "./catalog.js";
import { h } from "./dom.js";
import { askForLogin } from "./forms.js";
import { follow } from "./live.js";
import { login } from "./login.js";
import { here } from "./place.js";
import { Store } from "./store.js";
import { followCluster } from "./survey.js";
import "./deploys.js";
import "./details.js";
import "./map.js";
import "./members.js";
import "./node.js";
import "./owners.js";
import "./problems.js";
import "./send.js";
import "./services.js";
import "./timeline.js";

const VIEWS = {
  problems: ["Problems", "cluster-problems"],
  members: ["Members", "member-list"], services: ["Services", "service-list"], owners: ["Owners", "owner-list"],
  deploys: ["Deploys", "deploy-list"],
  events: ["Events", "event-timeline"], map: ["Map", "cluster-map"], node: ["Node", "node-view"], send: ["Send", "send-view"],
};

const ROUND_TRIPS_INTERVAL = 30_000;
const STATUS_INTERVAL = 5000;

const store = new Store();
const details = h("member-details");
const views = Object.fromEntries(Object.entries(VIEWS).map(([name, [, tag]]) => [name, h(tag)]));
const links = Object.entries(VIEWS).map(([name, [title]]) => h("a", { href: `#${name}` }, title));
const nodeName = h("strong", {}, "serfd");
const connection = h("span", { class: "connection", role: "status" });
const { badge, banner } = alarm(store);
const notice = h("p", { class: "notice", role: "status" });
const { account, panel } = login(store, () => reconnect());

document.body.append(
  h("header", {}, h("img", { src: "ui/icon.svg", alt: "" }), nodeName, connection, badge, h("nav", {}, links), account),
  panel,
  notice,
  banner,
  h("main", {}, Object.values(views)),
  details,
);
for (const view of [details, ...Object.values(views)]) view.setUp(store);
store.addEventListener("change", () => {
  const text = store.catalogProblem ? `Services and their health are not current. ${store.catalogProblem}` : "";
  if (notice.textContent !== text) notice.textContent = text;
});

/** Show the view that the URL names, so that the back button and bookmarks work. */
function choose() {
  const chosen = Object.hasOwn(views, here().view) ? here().view : "problems";
  banner.hidden = chosen === "problems"; // which lists them all
  for (const [name, view] of Object.entries(views)) view.hidden = name !== chosen;
  for (const link of links) {
    link.toggleAttribute("aria-current", link.getAttribute("href") === `#${chosen}`);
  }
  views[chosen].refresh?.();
  store.dispatchEvent(new Event("change"));
}
addEventListener("hashchange", choose);
choose();
followCluster(store);

/** Read which instances this node misses and expects, and return its name. */
async function readStatus() {
  const { name, missing_instances: missing = [], expected_instances: expected = {} } = await get("v1/status");
  store.setMissingInstances(missing);
  store.setExpectedInstances("node", expected);
  return name;
}
setInterval(() => document.hidden || readStatus().catch(() => {}), STATUS_INTERVAL);

async function greet() {
  const name = await readStatus();
  nodeName.textContent = name;
  document.title = `${name} · serfd`;
  store.measured((await get(`v1/members?near=${encodeURIComponent(name)}&fields=name,rtt_ms`)).members);
}
setInterval(() => document.hidden || greet().catch(() => {}), ROUND_TRIPS_INTERVAL);

const catalogOutdated = followCatalog(store);
const reconnect = follow(
  (kind, data) => {
    store.happened(kind, data);
    if (data.members) catalogOutdated();
  },
  (isConnected) => {
    store.setConnected(isConnected);
    catalogOutdated();
    connection.className = `connection ${isConnected ? "live" : "lost"}`;
    connection.textContent = isConnected ? "live" : "connecting …";
    greet().catch((error) => {
      if (error.status !== 401) return;
      connection.textContent = "log in with a token";
      askForLogin();
    });
  },
);
