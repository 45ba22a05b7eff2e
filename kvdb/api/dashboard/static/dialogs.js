// The dialog that confirms an action.
//
// Rules: the dialog stays open while its action is in flight, because closing it would cancel nothing.
// An unanswered question ends when the page's address changes, since it was about what is gone.

import { Problem } from "./api.js";
import { byId, focusProblem, hideProblem, make, showProblem } from "./dom.js";
import { capital } from "./format.js";

let question = null; // the question of the open dialog

/** Close the dialog, and give `result` to the caller of `confirm`.  Nothing happens while the action is in flight. */
function answer(result) {
  if (question === null || question.isActing) return;
  question.resolve(result);
  question = null;
  byId("confirm").close();
}

export const cancelQuestion = () => answer(null);

/**
 * Ask for confirmation, then run `act`.
 *
 * `words` are the paragraphs of the text, or a function that returns them after each input;
 * `fields` are form elements.  If `act` throws a Problem, the dialog stays open and shows
 * it.  `isTold` makes a notice without a Cancel button.  Returns the result of `act`, or
 * null if cancelled.
 */
export function confirm({ title, words, yes, danger = false, fields = [], isTold = false, act }) {
  cancelQuestion();
  if (question !== null) return Promise.resolve(null);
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
    question = { act, tell, resolve, isActing: false };
    dialog.showModal();
    // Enter must not trigger a dangerous action.
    (fields.length ? dialog.querySelector("#confirm-fields input, #confirm-fields select")
      : danger ? byId("confirm-no") : button)?.focus();
  });
}

function setActing(isActing) {
  question.isActing = byId("confirm-yes").disabled = byId("confirm-no").disabled = isActing;
}

export function prepareDialogs() {
  const [dialog, problem] = [byId("confirm"), byId("confirm-problem")];
  byId("confirm-no").addEventListener("click", cancelQuestion);
  byId("confirm-form").addEventListener("input", () => question?.tell());
  byId("confirm-form").addEventListener("submit", async (event) => {
    event.preventDefault();
    if (question === null || question.isActing) return;
    setActing(true);
    hideProblem(problem);
    let result = null;
    try {
      result = (await question.act()) ?? true;
    } catch (error) {
      if (!(error instanceof Problem)) throw error;
      showProblem(problem, capital(error.message) + ".", error.unknown ? "The outcome is unknown: check it before you retry." : error.hint);
      question.tell();
      focusProblem(problem);
    } finally {
      setActing(false);
    }
    if (result !== null) answer(result);
  });
  dialog.addEventListener("close", () => {
    if (dialog.open) return; // the event comes late, and this is the next question
    if (question?.isActing) dialog.showModal(); // a page cannot prevent a second Escape
    else cancelQuestion();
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
