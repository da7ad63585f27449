// This node itself: its health, what waits in its queues, its plugins, its log.

import { get, keepConnected, stream } from "./api.js";
import { facts, h } from "./dom.js";
import { poll } from "./poll.js";

const REFRESH = 5000;
const LINES_MAX = 300;
const FIGURES = {
  "Protocol": ["health_score", "members", "failed", "left", "event_time", "query_time", "encrypted", "isolated"],
  "Waiting to be sent": ["intent_queue", "event_queue", "query_queue"],
  "Errors": ["internal_errors", "send_errors", "undecryptable_streams", "oversized_packets"],
};

export class NodeView extends HTMLElement {
  #store;
  #stopLog; // undefined unless it follows the log

  setUp(store) {
    this.#store = store;
    this.figures = h("div", { class: "cards" });
    this.plugins = h("div", { class: "card wide", hidden: true });
    this.lines = h("pre", { class: "log", tabindex: 0, "aria-label": "Log" });
    this.logProblem = h("p", {});
    this.append(this.figures, this.plugins, h("div", { class: "card wide" }, h("h2", {}, "Log"), this.logProblem, this.lines));
    this.refresh = poll(store, {
      read: (options) => Promise.all([get("v1/stats", options), get("v1/plugins", options)]),
      show: (answers, error) => {
        this.plugins.hidden = !answers;
        if (answers) this.#draw(...answers);
        else this.figures.replaceChildren(h("p", { class: "empty" }, error?.message ?? "Waiting for this node …"));
      },
      pause: () => REFRESH,
      isWanted: () => !this.hidden,
    });
    for (const event of ["change", "tick"]) store.addEventListener(event, () => this.#followLogIfSeen());
    store.addEventListener("session", () => this.#leaveLog()); // an admin gets other lines
  }

  #followLogIfSeen() {
    if (this.hidden || document.hidden || this.#store.contact.state !== "live") this.#leaveLog();
    else this.#stopLog ??= keepConnected((signal) => this.#readLog(signal));
  }

  #leaveLog() {
    this.#stopLog?.();
    this.#stopLog = undefined;
  }

  /** Each stream begins with the last lines, so it replaces those of the stream before. */
  async #readLog(signal) {
    let isFirst = true;
    try {
      await stream("GET", "v1/log?level=INFO", { signal }, ({ data }) => {
        if (isFirst) this.lines.replaceChildren();
        isFirst = false;
        this.logProblem.textContent = "";
        if (data) this.#addLine(data.line);
      });
    } catch (error) {
      if (signal.aborted) return;
      this.logProblem.textContent = error.status === 401 ? "Log in to read the log." : `The log is not current. ${error.message}`;
    }
  }

  #addLine(line) {
    const level = /\[(WARN|ERR)\]/.exec(line)?.[1] ?? "";
    const isAtEnd = this.lines.scrollHeight - this.lines.scrollTop - this.lines.clientHeight < 40;
    this.lines.append(h("span", { class: level.toLowerCase() }, `${line}\n`));
    while (this.lines.childElementCount > LINES_MAX) this.lines.firstElementChild.remove();
    if (isAtEnd) this.lines.scrollTop = this.lines.scrollHeight;
  }

  #draw(stats, { plugins }) {
    const { agent, runtime, serf } = stats;
    const about = { name: agent.name, version: agent.version, started: agent.started, runtime: runtime.version };
    this.figures.replaceChildren(
      card("Node", about),
      ...Object.entries(FIGURES).map(([title, names]) =>
        card(title, Object.fromEntries(names.filter((n) => n in serf).map((n) => [n, serf[n]])))),
    );
    const heads = ["plugin", "state", "calls", "errors", "waiting", "last error"];
    this.plugins.replaceChildren(
      h("h2", {}, "Plugins"),
      h("table", {},
        h("thead", {}, h("tr", {}, heads.map((head) => h("th", {}, head)))),
        h("tbody", {}, plugins.map((plugin) =>
          h("tr", { class: plugin.state === "failing" ? "failed" : "" },
            [plugin.name, plugin.state, plugin.calls, plugin.errors, plugin.waiting, plugin.last_error]
              .map((cell) => h("td", {}, String(cell))))))),
    );
  }
}

const card = (title, figures) =>
  h("section", { class: "card" }, h("h2", {}, title),
    facts(Object.fromEntries(Object.entries(figures).map(([name, value]) => [name.replaceAll("_", " "), String(value)]))));

customElements.define("node-view", NodeView);
