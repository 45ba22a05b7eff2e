"""
A seeded mix of typing, navigation, other clients' changes and slow responses.

No draft may vanish without a question, and a page at rest shows what the store has.
`EDIT_SEEDS=30` runs more seeds.
"""

import os
import random
from urllib.parse import quote

import pytest
from attrs import define

from tests.api.dashboard import slow_responses
from tests.api.dashboard.elements import visit
from tests.support.processes import Process, until

SEEDS = int(os.environ.get("EDIT_SEEDS", "3"))
ROUNDS, STEPS = 4, 15

USER = """
window.user = {
  byId: (id) => document.getElementById(id),
  next: (target, name) => new Promise((done) =>
    target.addEventListener(name, () => setTimeout(done), { once: true })),

  type(text) {
    const box = this.byId("detail-value");
    if (box.readOnly || !box.checkVisibility()) return false;
    box.focus();
    box.select();
    return document.execCommand("insertText", false, text);
  },

  async go(hash) {
    if (hash === location.hash) return;
    const moved = this.next(window, "hashchange");
    if (hash === "back") history.back();
    else location.hash = hash;
    await moved;
  },

  click(selector) {
    const button = document.querySelector(selector);
    if (button?.checkVisibility()) button.click();
  },

  /** Answer all questions; return whether the user has agreed to lose a draft. */
  async answer(agrees) {
    let discards = false;
    for (const dialog = this.byId("confirm"); ;) {
      await new Promise((done) => setTimeout(done));
      if (window.routed !== location.hash) continue;
      if (!dialog.open) return discards;
      discards ||= agrees && dialog.textContent.includes("are not saved");
      const closed = this.next(dialog, "close");
      this.byId(agrees ? "confirm-yes" : "confirm-no").click();
      await closed;
    }
  },

  look() {
    const current = document.querySelector("#history li:has(.tag) .value");
    return {
      key: this.byId("detail-title").textContent,
      text: this.byId("detail-value").value,
      isDirty: "dirty" in this.byId("detail").dataset,
      current: current?.textContent ?? null,
      mayDelete: !this.byId("detail-delete").disabled,
    };
  },
};
window.routed = location.hash;
addEventListener("hashchange", () => { window.routed = location.hash; });
"""
"""
Acts within one turn of the page, so that no response comes between the test's look at a
control and its use.
"""

BUTTONS = [
    *("#detail-save", "#detail-save", "#detail-reload", "#detail-delete"),
    *("#detail-close", "#history li:last-child button"),
    *("#detail-problem button:first-child", "#detail-problem button:last-child"),
]


@define
class Editing:
    """@ivar draft: the key and text that were typed, until they may be forgotten."""

    page: object
    node: Process
    prefix: str
    choices: random.Random
    draft: tuple[str, str] | None = None
    texts: int = 0

    def new_text(self):
        self.texts += 1
        return f"text {self.texts}"

    def any_key(self):
        return self.prefix + self.choices.choice("ab")

    def act(self, action, argument):
        agrees = self.choices.random() < 0.5
        print(action, argument, "and agree" if agrees else "and refuse")
        script = """async ([action, argument, agrees]) => {
            await user[action](argument);
            return user.answer(agrees);
        }"""
        if self.page.evaluate(script, [action, argument, agrees]):
            self.draft = None

    def type(self):
        text = self.new_text()
        script = "(text) => user.type(text) && user.look().key"
        if key := self.page.evaluate(script, text):
            print("type", text, "into", key)
            self.draft = key, text

    def open(self):
        prefix, key = (quote(one, safe="") for one in (self.prefix, self.any_key()))
        self.act("go", f"#/keys?prefix={prefix}&key={key}")

    def click(self):
        self.act("click", self.choices.choice(BUTTONS))

    def change(self):
        key, method = self.any_key(), self.choices.choice(["PUT", "PUT", "DELETE"])
        print("another client sends", method, key)
        self.node.ask(
            method, key, self.new_text().encode() if method == "PUT" else None
        )

    def change_while_away(self):
        self.act("go", "#/top")
        self.change()
        self.act("go", "back")

    def delay(self):
        action = self.choices.choice([slow_responses.hold, slow_responses.release])
        print(action.__name__)
        action(self.page)

    def check_draft(self):
        shown = self.page.evaluate("user.look()")
        if self.draft in (None, (shown["key"], shown["text"])):
            return
        key, text = self.draft
        history = self.node.ask("GET", f"/_/history?key={key}&limit=1000").json()
        saved = [change.get("value") for change in history["changes"]]
        assert text in saved, f"{self.draft} has vanished, and the page has {shown}"
        self.draft = None

    def shows_the_store(self):
        shown = self.page.evaluate("user.look()")
        print("at rest:", shown)
        if not shown["key"].startswith(self.prefix):
            return True
        stored = self.node.get(shown["key"][1:])
        text = None if stored is None else stored.decode()
        return (
            shown["current"] == (text if text != "" else "empty")
            and shown["mayDelete"] == (text is not None)
            and (shown["isDirty"] or shown["text"] == (text or ""))
        )


@pytest.mark.parametrize("seed", range(SEEDS))
def test_no_draft_vanishes_and_current_is_true(calm, page, seed):
    node, prefix = calm.nodes[1], f"/random/{seed}/"
    editing = Editing(page, node, prefix, random.Random(seed))
    weights = {
        Editing.type: 4,
        Editing.click: 5,
        Editing.open: 2,
        Editing.change: 3,
        Editing.change_while_away: 1,
        Editing.delay: 2,
    }
    slow_responses.prepare(page)
    page.add_init_script(USER)
    visit(page, node, prefix)
    for _ in range(ROUNDS):
        editing.open()
        for step in editing.choices.choices([*weights], [*weights.values()], k=STEPS):
            step(editing)
            editing.check_draft()
        slow_responses.release(page)
        until(editing.shows_the_store, "the page shows the store", poll_seconds=0.1)
        editing.check_draft()
