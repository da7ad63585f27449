// This node itself: its health, what waits in its queues, its plugins, its log.

import { get } from "./api.js";
import { facts, h } from "./dom.js";

const REFRESH = 5000;
const LINES_MAX = 300;
const FIGURES = {
  "Protocol": ["health_score", "members", "failed", "left", "event_time", "query_time", "encrypted", "isolated"],
  "Waiting to be sent": ["intent_queue", "event_queue", "query_queue"],
  "Errors": ["internal_errors", "send_errors", "undecryptable_streams", "oversized_packets"],
};

export class NodeView extends HTMLElement {
  #log;

  setUp() {
    this.figures = h("div", { class: "cards" });
    this.plugins = h("div", { class: "card wide" });
    this.lines = h("pre", { class: "log", tabindex: 0, "aria-label": "Log" });
    this.append(this.figures, this.plugins, h("div", { class: "card wide" }, h("h2", {}, "Log"), this.lines));
    setInterval(() => this.refresh(), REFRESH);
  }

  /** Read everything again if the view is visible; follow the log only while it is. */
  async refresh() {
    if (this.hidden) {
      this.#log?.close();
      this.#log = undefined;
      return;
    }
    if (!this.#log) this.#follow();
    try {
      const [stats, { plugins }] = await Promise.all([get("v1/stats"), get("v1/plugins")]);
      this.#draw(stats, plugins);
    } catch (error) {
      this.figures.replaceChildren(h("p", { class: "empty" }, error.message));
    }
  }

  #follow() {
    this.lines.replaceChildren();
    this.#log = new EventSource("v1/log?level=INFO");
    this.#log.addEventListener("log", this.#line);
  }

  #line = ({ data }) => {
    const { line } = JSON.parse(data);
    const level = /\[(WARN|ERR)\]/.exec(line)?.[1] ?? "";
    const isAtEnd = this.lines.scrollHeight - this.lines.scrollTop - this.lines.clientHeight < 40;
    this.lines.append(h("span", { class: level.toLowerCase() }, `${line}\n`));
    while (this.lines.childElementCount > LINES_MAX) this.lines.firstElementChild.remove();
    if (isAtEnd) this.lines.scrollTop = this.lines.scrollHeight;
  };

  #draw(stats, plugins) {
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
