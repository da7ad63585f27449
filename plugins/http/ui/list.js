// A list with a filter. Rows are added as it is scrolled, so that 5,000 are as quick as five.

import { h, inNextFrame, numbering, patched, setChildren } from "./dom.js";
import { href } from "./place.js";

const PAGE = 60;

export class FilteredList extends HTMLElement {
  #limit = PAGE;
  #drawn = new Map(); // each row with its signature, by the place to which it leads
  #draw = inNextFrame(() => this.#drawNow());

  /**
   * A subclass has `label`, `hint`, `headings` (by the class of their column), `statuses`, `shown`
   * (a set of them), `items()` (each with `status` and `words`), `cells(item)`, `look(item)` (the
   * row's class), `signature(item)` (changes with the row), `place(item)` (where the row leads) and `reason()`.
   */
  setUp(store) {
    this.store = store;
    this.search = h("input", {
      type: "search", placeholder: this.hint, "aria-label": `Filter ${this.label}`,
      autocomplete: "off", spellcheck: "false", oninput: () => this.restart(),
    });
    this.chips = this.statuses.map((status) =>
      h("button", { class: `chip ${status}`, onclick: () => this.#toggle(status) }));
    this.rows = h("div", { role: "rowgroup" });
    this.view = h(
      "div", { class: "view", role: "table", "aria-label": this.label, tabindex: 0 },
      h("div", { class: "heading", role: "row" }, Object.entries(this.headings).map(([name, title]) =>
        h("span", { class: name, role: "columnheader" }, title))),
      this.rows,
    );
    this.empty = h("p", { class: "empty" });
    this.append(h("div", { class: "tools" }, this.search, h("div", { class: "chips" }, this.chips)),
      this.view, this.empty);
    store.addEventListener("change", this.#draw);
    addEventListener("scroll", () => this.#extend(), { capture: true }); // of the list, or on a phone of the page
    setInterval(this.#draw, 10_000); // ages grow
  }

  /** Show the list from its top. */
  restart() {
    this.#limit = PAGE;
    this.view.scrollTop = 0;
    this.#draw();
  }

  #toggle(status) {
    if (!this.shown.delete(status)) this.shown.add(status);
    this.restart();
  }

  #extend() {
    if (this.hidden || this.rows.childElementCount < this.#limit) return;
    const { bottom, height } = this.rows.getBoundingClientRect();
    if (!height || bottom > 1.5 * innerHeight) return;
    this.#limit += PAGE;
    this.#draw();
  }

  #drawNow() {
    if (this.hidden) return;
    const items = this.items();
    this.statuses.forEach((status, place) => {
      this.chips[place].textContent = `${items.filter((item) => item.status === status).length} ${status}`;
      this.chips[place].setAttribute("aria-pressed", this.shown.has(status));
    });
    const wanted = this.search.value.toLowerCase().split(/\s+/).filter(Boolean);
    const found = items.filter((item) =>
      this.shown.has(item.status) && wanted.every((word) => item.words.includes(word)));
    this.empty.textContent = found.length ? "" : this.reason();
    this.view.setAttribute("aria-rowcount", found.length + 1);
    const unique = numbering();
    this.#drawn = new Map(found.slice(0, this.#limit).map((item) => {
      const key = unique(href(this.place(item)));
      const signature = JSON.stringify([this.look(item), this.signature(item)]);
      const before = this.#drawn.get(key);
      return [key, before?.signature === signature ? before : { signature, row: patched(before?.row, this.#row(item)) }];
    }));
    setChildren(this.rows, [...this.#drawn.values()].map(({ row }) => row));
    this.#extend();
  }

  #row(item) {
    const cells = this.cells(item);
    return h("a", { class: `row ${this.look(item)}`, role: "row", href: href(this.place(item)) },
      Object.keys(this.headings).map((name) => h("span", { class: name, role: "cell" }, cells[name])));
  }
}
