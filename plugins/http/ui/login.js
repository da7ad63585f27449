// Who is logged in: a part of the heading, and the form below it.

import { send } from "./api.js";
import { h } from "./dom.js";
import { form, requiredField } from "./forms.js";

const SUCCESS_SHOWN = 2000; // milliseconds

/** Return the elements for the heading and for the form. */
export function login(store) {
  const account = h("span", { class: "account" });
  const panel = h("div", { class: "login", hidden: true });

  async function logIn({ token }) {
    store.setSession(await send("POST", "v1/session", { token }).catch((error) => {
      throw error.status === 401 ? new Error("This token is not valid.") : error;
    }));
    closeSoon();
    return "Logged in.";
  }

  const closeSoon = () => setTimeout(() => (panel.hidden = true), SUCCESS_SHOWN);

  function open() {
    if (!panel.hidden) return;
    panel.replaceChildren(form(
      "Token", "serfctl token new makes one. The browser stays logged in for 12 hours, or until serfd restarts.",
      [requiredField("token", { type: "password", autocomplete: "current-password" })], "Log in", logIn));
    panel.hidden = false;
    panel.querySelector("input").focus();
  }

  async function logOut() {
    try {
      await send("DELETE", "v1/session");
      location.reload(); // forgets what only this user may read
    } catch (error) {
      account.firstChild.textContent = `Still logged in. ${error.message}`;
    }
  }

  store.addEventListener("session", () => {
    const { user, right } = store.session;
    if (user && !panel.hidden) closeSoon(); // another tab may have logged in
    account.replaceChildren(...(user
      ? [h("span", {}, `${user} (${right})`), h("button", { onclick: logOut }, "Log out")]
      : [h("button", { onclick: () => (panel.hidden ? open() : (panel.hidden = true)) }, "Log in")]));
  });
  addEventListener("needs-login", open);
  return { account, panel };
}
