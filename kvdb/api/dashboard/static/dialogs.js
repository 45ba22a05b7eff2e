// The dialog that confirms an action.

import { Problem } from "./api.js";
import { byId, hideProblem, make, showProblem } from "./dom.js";
import { capital } from "./format.js";

let question = null; // the question of the open dialog

/**
 * Ask for confirmation, then run `act`.
 *
 * `words` are the paragraphs of the text, or a function that returns them after each input;
 * `fields` are form elements.  If `act` throws a Problem, the dialog stays open and shows
 * it.  `isTold` makes a notice without a Cancel button.  Returns the result of `act`, or
 * null if cancelled.
 */
export function confirm({ title, words, yes, danger = false, fields = [], isTold = false, act }) {
  const dialog = byId("confirm");
  byId("confirm-title").textContent = title;
  byId("confirm-fields").replaceChildren(...fields);
  const button = byId("confirm-yes");
  button.classList.toggle("danger", danger);
  byId("confirm-no").hidden = isTold;
  hideProblem(byId("confirm-problem"));
  const tell = () => {
    const said = typeof words === "function" ? words() : words;
    byId("confirm-words").replaceChildren(...said.map((text) => make("p", {}, text)));
    button.textContent = typeof yes === "function" ? yes() : yes;
  };
  tell();
  return new Promise((resolve) => {
    question = { act, tell, resolve, result: null };
    button.disabled = false;
    dialog.showModal();
    // Enter must not trigger a dangerous action.
    (fields.length ? dialog.querySelector("#confirm-fields input, #confirm-fields select")
      : danger ? byId("confirm-no") : button)?.focus();
  });
}

export function prepareDialogs() {
  const dialog = byId("confirm");
  byId("confirm-no").addEventListener("click", () => dialog.close());
  byId("confirm-form").addEventListener("input", () => question?.tell());
  byId("confirm-form").addEventListener("submit", async (event) => {
    event.preventDefault();
    const button = byId("confirm-yes");
    const asked = question;
    if (button.disabled || !asked) return;
    button.disabled = true;
    hideProblem(byId("confirm-problem"));
    try {
      asked.result = (await asked.act()) ?? true;
      if (question === asked) dialog.close();
      else asked.resolve(asked.result);
    } catch (error) {
      if (!(error instanceof Problem)) throw error;
      if (question === asked) {
        showProblem(byId("confirm-problem"), capital(error.message) + ".",
          error.unknown ? "The outcome is unknown: check it before you retry."
            : error.hint);
      }
    } finally {
      button.disabled = false;
    }
  });
  dialog.addEventListener("close", () => {
    const asked = question;
    question = null;
    asked?.resolve(asked.result);
  });
}

/** Close a menu once an entry is chosen, and when the user turns to something else. */
export function prepareMenu(menu) {
  const close = () => {
    if (menu.contains(document.activeElement)) menu.querySelector("summary").focus();
    menu.open = false;
  };
  // Before the action, whose dialog returns the focus.
  menu.addEventListener("click", (event) => event.target.closest("button") && close(), { capture: true });
  menu.addEventListener("keydown", (event) => event.key === "Escape" && close());
  document.addEventListener("pointerdown", (event) => {
    if (!menu.contains(event.target)) menu.open = false;
  });
}
