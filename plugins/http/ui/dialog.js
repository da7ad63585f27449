// A dialog that is open while the URL names its subject, and follows that subject's changes.

import { h } from "./dom.js";
import { askForLogin } from "./forms.js";
import { notice } from "./notice.js";
import { go } from "./place.js";

export class LinkedDialog extends HTMLElement {
  #drawn;

  /**
   * A subclass has `subject()` (a value that changes whenever the content must; null closes the dialog),
   * `content(subject)`, `buttons(subject)` and `behind()` (the place that remains after closing).
   * It has no `buttons` if it offers no action.
   */
  setUp(store) {
    this.store = store;
    const close = () => go(this.behind());
    this.dialog = h("dialog", {
      onclick: (event) => event.target === this.dialog && close(),
      onclose: () => !this.dialog.open && store.contact.state !== "locked" && this.subject() && close(),
    });
    this.closer = h("button", { class: "action", autofocus: true, onclick: close }, "Close");
    this.notice = notice(store); // the dialog covers that of the page
    this.append(this.dialog);
    store.addEventListener("change", () => this.#draw());
  }

  #draw() {
    const subject = this.store.contact.state === "locked" ? null : this.subject();
    const signature = JSON.stringify([subject, this.store.isAdmin]);
    if (signature === this.#drawn) return;
    this.#drawn = signature;
    if (!subject) {
      this.dialog.close();
      this.dialog.replaceChildren();
      return;
    }
    const logIn = () => {
      go(this.behind());
      askForLogin();
    };
    const actions = () => (this.store.isAdmin ? this.buttons(subject) : h("button", { onclick: logIn }, "Log in as admin to act"));
    this.dialog.replaceChildren(this.notice, h("div", { class: "inside" },
      this.content(subject),
      h("div", { class: "buttons" }, this.buttons && actions(), this.closer)));
    if (!this.dialog.open) this.dialog.showModal();
    this.dialog.scrollTop = 0;
  }
}
