// The page: a heading, the views, and the stream of events that they follow.

import { alarm } from "./alarm.js";
import { get } from "./api.js";
import { followCatalog } from "./catalog.js";
import { keepContact } from "./contact.js";
import { h } from "./dom.js";
import { askForLogin } from "./forms.js";
import { follow } from "./live.js";
import { login } from "./login.js";
import { notice } from "./notice.js";
import { here } from "./place.js";
import { poll } from "./poll.js";
import { Store } from "./store.js";
import { followCluster } from "./survey.js";
import "./deploys.js";
import "./details.js";
import "./map.js";
import "./members.js";
import "./node.js";
import "./outcome.js";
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
const CONTACTS = { connecting: "connecting …", live: "live", lost: "connecting …", locked: "log in with a token" };

const store = new Store();
const dialogs = [h("member-details"), h("event-outcome")];
const views = Object.fromEntries(Object.entries(VIEWS).map(([name, [, tag]]) => [name, h(tag)]));
const links = Object.entries(VIEWS).map(([name, [title]]) => h("a", { href: `#${name}` }, title));
const nodeName = h("strong", {}, "serfd");
const connection = h("span", { class: "connection", role: "status" }, CONTACTS.connecting);
const { badge, banner } = alarm(store);
const { account, panel } = login(store);
const main = h("main", {}, Object.values(views));

document.body.append(
  h("header", {}, h("img", { src: "ui/icon.svg", alt: "" }), nodeName, connection, badge, h("nav", {}, links), account),
  panel,
  notice(store),
  banner,
  main,
  ...dialogs,
);
for (const view of [...dialogs, ...Object.values(views)]) view.setUp(store);

store.addEventListener("change", () => {
  document.body.classList.toggle("outdated", !store.isCurrent);
  if (!store.nodeName || nodeName.textContent === store.nodeName) return;
  nodeName.textContent = store.nodeName;
  document.title = `${store.nodeName} · serfd`;
});

store.addEventListener("contact", () => {
  const { state } = store.contact;
  connection.className = `connection ${state}`;
  connection.textContent = CONTACTS[state];
  main.hidden = state === "locked";
  if (state !== "locked") return;
  if (store.nodeName || store.members.size) forgetAll();
  else askForLogin();
});
store.addEventListener("demoted", forgetAll);

/** Drop all that the page has read, because the user may no longer see it. */
function forgetAll() {
  document.body.replaceChildren();
  location.reload();
}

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
followCatalog(store);
poll(store, {
  read: (options) => get("v1/members?near=&fields=name,rtt_ms", options),
  show: (answer) => store.setRoundTrips(answer?.members ?? []),
  pause: () => ROUND_TRIPS_INTERVAL,
});
keepContact(store, follow(store));
