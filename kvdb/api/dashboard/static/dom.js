// Helpers to create and update elements.
//
// Rules: text is set with textContent only; the page's policy forbids HTML from scripts.

const SVG = "http://www.w3.org/2000/svg";

export const byId = (id) => document.getElementById(id);

function fill(made, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value === null || value === undefined || value === false) continue;
    made.setAttribute(name, value === true ? "" : String(value));
  }
  made.append(...children.filter((child) => child !== null).map((child) =>
    child instanceof Node ? child : document.createTextNode(String(child))));
  return made;
}

export const make = (tag, attributes = {}, ...children) =>
  fill(document.createElement(tag), attributes, children);

export const draw = (tag, attributes = {}, ...children) =>
  fill(document.createElementNS(SVG, tag), attributes, children);

/** Set the text of an element if it differs. */
export function say(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/** Make `child` the content of `box` if it differs.  An equal one would only take the focus from a link. */
export function put(box, child) {
  if (!child.isEqualNode(box.firstChild)) box.replaceChildren(child);
}

export function mark(element, name, value) {
  if (value === null || value === undefined || value === false) {
    if (element.hasAttribute(name)) element.removeAttribute(name);
  } else if (element.getAttribute(name) !== String(value)) {
    element.setAttribute(name, String(value));
  }
}

/** Enable a button, unless there is a reason not to, which becomes its tooltip. */
export function offer(button, why) {
  button.disabled = why !== null;
  mark(button, "title", why);
}

/** Show a problem in `box`; `actions` are [label, function] pairs, `more` elements above them. */
export function showProblem(box, title, hint = "", actions = [], more = []) {
  const parts = [make("strong", {}, title)];
  if (hint) parts.push(make("span", {}, " " + hint));
  parts.push(...more);
  if (actions.length) {
    const row = make("div", { class: "actions" });
    for (const [label, act] of actions) {
      const button = make("button", { type: "button", class: "quiet" }, label);
      button.addEventListener("click", act);
      row.append(button);
    }
    parts.push(row);
  }
  box.replaceChildren(...parts);
  box.hidden = false;
}

/** Bring the reason for a refusal into view, and give it the focus: the refused button may be far from it. */
export function focusProblem(box) {
  box.tabIndex = -1;
  box.focus({ preventScroll: true });
  box.scrollIntoView({ block: "nearest" });
}

export function hideProblem(box) {
  box.hidden = true;
  box.replaceChildren();
}

const SAID_MS = 6000;
const UNDO_MS = 30000;
let saidTimer = 0;

/** Show a short notification, which screen readers announce; with a button for `undo`. */
export function announce(text, undo = null) {
  const box = byId("said");
  box.textContent = text;
  if (undo) {
    const button = make("button", { type: "button", class: "small" }, "Undo");
    button.addEventListener("click", undo, { once: true });
    box.append(" ", button);
  }
  box.dataset.shown = "";
  clearTimeout(saidTimer);
  saidTimer = setTimeout(() => delete box.dataset.shown, undo ? UNDO_MS : SAID_MS);
}
