// The pane of the open key.
//
// Rules: events change the `OpenKey`, and `#render` derives the whole pane from it.  Nothing
// discards a draft without a question.  Writes and deletions are conditional on a revision that was
// shown, and writing a key that exists keeps its lease.

import { onCredentials, Problem } from "./api.js";
import { fromText, readable, toBinary, toText } from "./bytes.js";
import { confirm } from "./dialogs.js";
import { differenceOf } from "./difference.js";
import { announce, byId, focusProblem, hideProblem, make, mark, say, showProblem } from "./dom.js";
import { Draft } from "./draft.js";
import { bytes, capital, count, timeLeft, when } from "./format.js";
import { History } from "./history.js";
import { isJSON, isStructured } from "./json.js";
import { OpenKey } from "./open_key.js";
import { isAddressable, readRecord, undoDeletion } from "./records.js";
import { onRights, whyNotWrite } from "./rights.js";
import { onStale, whyReadOnly } from "./stale.js";
import { setInput, showDraft, viewOf } from "./value_editor.js";

const POLL_MS = 2000; // between checks of a key that has a lease, or that no watch covers
const STILL_HERE = "Nothing was written; your changes are still in the editor.";
const ENDINGS = { deleted: "Another client has deleted this key.", expired: "This key has expired.", unknown: "This key no longer exists." };

const breaksJSON = ({ base, value }) => isStructured(toText(base.octets) ?? "") && !isJSON(toText(value) ?? "");
const noticeOf = (problem, more) => ({ title: capital(problem.message) + ".", hint: problem.hint, ...more });

/** After a write of unknown outcome, `doubted`, a change of the key may be the user's own; empty without one. */
const doubtOf = (doubted) => (doubted ? `Your earlier ${doubted.octets === null ? "deletion" : "save"} may have been applied. ` : "");
const notWritten = (doubted) => (doubted ? "This attempt has written nothing." : "Nothing was written.");
const changeOf = (doubted) => (doubted ? "This key has changed" : "Another client has changed this key");
const endingOf = ({ ending, doubted }) => ENDINGS[ending === "deleted" && doubted?.octets === null ? "unknown" : ending ?? "unknown"];

export class Detail {
  #open = null;
  #refusal = null; // the notice of why the user's last action had no effect
  #noticeShown = null; // a notice that is drawn again loses the focus, and is announced again
  #navigations = 0; // to detect an answer to a question that a later navigation has outdated
  #owner;
  #history = new History({ loaded: () => this.#compareWithHistory(), view: (...change) => this.#view(...change) });

  /**
   * `owner.go` puts a key into the page's address, `owner.isWatched` says whether `changed` is
   * called for a key, and `owner.opened` is called when one was opened or closed.
   */
  constructor(owner) {
    this.#owner = owner;
    const form = byId("detail-form");
    form.addEventListener("submit", (event) => {
      event.preventDefault();
      this.#save();
    });
    form.addEventListener("input", ({ target }) => this.#edit(target));
    form.addEventListener("keydown", (event) => {
      // In these fields, Enter would submit the form before the value is typed.
      const early = "#detail-key, [name=mode]" + (byId("detail-value").value ? "" : ", #detail-ttl");
      if (event.key !== "Enter" || event.isComposing || !event.target.matches(early)) return;
      event.preventDefault();
      byId("detail-value").focus();
    });
    byId("detail-delete").addEventListener("click", () => this.#delete());
    byId("detail-reload").addEventListener("click", () => this.#reload());
    byId("detail-close").addEventListener("click", async () => (await this.close()) && owner.go(null));
    addEventListener("beforeunload", (event) => this.#open?.isUnsaved && event.preventDefault());
    new ResizeObserver(() => requestAnimationFrame(() => this.#render())).observe(byId("detail"));
    onRights(() => this.#render());
    onCredentials(() => this.refresh());
    onStale(() => this.refresh());
    setInterval(() => this.#poll(), POLL_MS);
  }

  /** A binary string; null for none or a new key. */
  get key() {
    return this.#open?.key ?? null;
  }

  /** Open the key that the page's address names, or none. */
  async open(key) {
    const navigation = ++this.#navigations;
    if (key === this.key) return;
    const mayDiscard = !this.#open?.isUnsaved || await this.#mayDiscard();
    if (navigation !== this.#navigations) return;
    if (!mayDiscard) this.#owner.go(this.key);
    else this.#replace(key === null ? null : new OpenKey(key, () => this.#render()));
    if (mayDiscard && key !== null) byId("detail").focus({ preventScroll: matchMedia("(min-width: 900px)").matches });
  }

  /** Start a new key with the given prefix. */
  async begin(prefix) {
    if (!(await this.#mayDiscard())) return;
    const text = readable(prefix);
    // A prefix that is not shown as it is would make another key.
    this.#replace(new OpenKey(null, () => this.#render(), toBinary(fromText(text)) === prefix ? text || "/" : "/"));
    this.#owner.go(null);
    byId("detail-key").focus();
    byId("detail-key").setSelectionRange(-1, -1);
  }

  /** Close the pane, unless the user wants to keep a draft; returns whether it is closed. */
  async close() {
    const mayDiscard = await this.#mayDiscard();
    if (mayDiscard) this.#replace(null);
    return mayDiscard;
  }

  /** A key was changed, perhaps the open one; `ending` is as in `OpenKey.changed`. */
  changed(key, revision, ending) {
    if (key === this.key) this.#open.changed(revision, ending);
  }

  /** Read the key again, because it was not followed for a while. */
  refresh() {
    this.#open?.read();
  }

  /** Catch up with a change that came before a watch began. */
  check() {
    this.#open?.check();
  }

  #poll() {
    const open = this.#open;
    if (this.key === null || document.hidden || !byId("detail").checkVisibility() || open.failure?.lasting) return;
    this.#history.retry();
    // The time left comes from the member, not from a countdown, because a lease can be renewed.
    if (open.failure || open.stored?.lease || !this.#owner.isWatched(open.key)) open.check();
  }

  #compareWithHistory() {
    const [open, { latest }] = [this.#open, this.#history];
    if (latest?.deleted && open.ending !== null) open.ending = latest.expired ? "expired" : "deleted";
    if (latest && (latest.deleted ? null : latest.revision) !== open.stored?.revision) open.check();
    this.#render();
  }

  #replace(open) {
    this.#open?.close();
    this.#open = open;
    this.#refusal = this.#noticeShown = null;
    this.#owner.opened();
    this.#render();
    byId("detail").scrollTop = 0;
    open?.read();
  }

  // Display.

  #render() {
    const [pane, open] = [byId("detail"), this.#open];
    const { state = "closed", key = null, stored = null, draft = null, isUnsaved = false } = open ?? {};
    const hadFocus = pane.contains(document.activeElement);
    const why = key === null ? whyReadOnly() : whyNotWrite(key);
    const isBusy = state === "saving";
    const creates = stored?.revision === null;
    mark(pane, "data-state", state);
    mark(pane, "data-open", open && "yes");
    mark(pane, "data-dirty", isUnsaved && "yes");
    say(byId("detail-title"), key !== null ? readable(key) : open ? "New key" : "No key selected");
    byId("detail-title").classList.toggle("mono", key !== null);
    byId("detail-hint").hidden = open !== null;
    byId("detail-form").hidden = open === null;
    byId("detail-key-row").hidden = key !== null;
    byId("detail-ttl-row").hidden = !creates || why !== null;
    for (const [input, text] of [[byId("detail-key"), draft?.name], [byId("detail-ttl"), draft?.ttl]]) {
      setInput(input, text ?? "");
      input.readOnly = Boolean(open?.write); // a retry sends what the first attempt had
    }
    // A deletion closes the pane, and would take along what is typed meanwhile.
    showDraft(draft, why !== null || (isBusy && open.write.octets === null));
    byId("detail-value").placeholder = state === "loading" ? "Loading…" : "";
    say(byId("detail-save"), creates ? "Create" : "Save");
    byId("detail-save").disabled = isBusy || why !== null || !(isUnsaved || (creates && state !== "failed"));
    byId("detail-delete").hidden = byId("detail-reload").hidden = key === null;
    byId("detail-delete").disabled = why !== null || !["loaded", "changed"].includes(state);
    byId("detail-reload").disabled = isBusy;
    say(byId("detail-why"), why ?? "");
    this.#history.show(stored === null ? null : key, open?.generation, open?.currentRevision);
    this.#showFacts(stored?.revision ? stored : null, state);
    this.#showNotice(open && this.#notice(open));
    const focused = document.activeElement;
    if (hadFocus && (!pane.contains(focused) || focused.disabled || !focused.checkVisibility())) pane.focus({ preventScroll: true });
  }

  #showFacts(record, state) {
    const change = record?.revision === this.#history.latest?.revision ? this.#history.latest : null;
    const facts = record === null ? [] : [
      change?.time && ["Changed", when(new Date(change.time * 1000))],
      ["Revision", count(record.revision)],
      ["Size", bytes(record.octets.length)],
      change && ["Version", count(change.version)],
      record.lease && ["Lease", record.lease],
      record.lease && ["Expires in", timeLeft(["failed", "unsure"].includes(state) ? null : record.secondsLeft)],
    ].filter(Boolean);
    const list = byId("detail-facts");
    list.hidden = record === null;
    // The elements stay, so that a selection in them does.
    while (list.children.length > facts.length) list.lastChild.remove();
    facts.forEach(([name, value], at) => {
      const [term, definition] = (list.children[at] ?? list.appendChild(make("div", {}, make("dt"), make("dd")))).children;
      say(term, name);
      say(definition, value);
      definition.classList.toggle("mono", name === "Lease");
    });
  }

  /** The title, hint and actions of the notice above the value, and the record of `theirs`; or null. */
  #notice(open) {
    const { state, stored, draft, write, doubted } = open;
    const stillHere = doubted ? `${doubtOf(doubted)}Your changes are still in the editor.` : STILL_HERE;
    if (this.#refusal !== null && this.#refusal.revision === stored?.revision) return this.#refusal;
    switch (state) {
      case "unsure":
        return noticeOf(write.problem, {
          hint: "It may have been applied. Retrying is safe: it is applied only once.",
          actions: [["Try again", () => this.#write(open.write)]],
        });
      case "failed":
        return noticeOf(open.failure, {
          hint: `${open.failure.hint} ${stored === null ? "" : "What is shown may be outdated."}`.trim(),
          actions: [["Try again", () => open.read()]],
        });
      case "changed":
        return {
          title: `${changeOf(doubted)}: it is at revision ${count(stored.revision)}, `
            + (draft.base.revision === null ? "and did not exist before." : `not ${count(draft.base.revision)}.`),
          hint: stillHere,
          theirs: stored,
          actions: [["Load the new value", () => this.#reload()], ["Overwrite it with mine", () => this.#save({ over: stored })]],
        };
      case "gone":
        if (open.ending === null) return { title: "Key not found.", hint: "Save to create it." };
        if (!open.isUnsaved) return { title: endingOf(open), hint: `${doubtOf(doubted)}Its history has the earlier values.` };
        return {
          title: endingOf(open),
          hint: stillHere,
          actions: [[draft.base.lease === null || draft.ttl ? "Save them as a new key" : "Create it without its lease", () => this.#save({ over: stored })]],
        };
      default:
        return null;
    }
  }

  #showNotice(notice) {
    const { title, hint, actions = [], theirs } = notice ?? {};
    const identity = JSON.stringify([title, hint, actions, theirs?.revision]);
    if (identity === this.#noticeShown) return;
    this.#noticeShown = identity;
    if (notice === null) hideProblem(byId("detail-problem"));
    else {
      showProblem(byId("detail-problem"), title, hint, actions, !theirs ? []
        : [make("div", { class: "theirs" }, make("p", { class: "small" }, "The other value"), viewOf(theirs.octets, "The other value"))]);
    }
  }

  /** Show why an action had no effect, until the user or another client changes something. */
  #refuse(notice) {
    const { doubted, stored } = this.#open;
    const hint = doubtOf(doubted) + (notice.hint ?? notWritten(doubted));
    this.#refusal = { ...notice, hint, revision: stored?.revision };
    this.#showRefusal();
  }

  #showRefusal() {
    this.#render();
    const box = byId("detail-problem");
    if (box.checkVisibility()) focusProblem(box);
    else if (!box.hidden) announce(`${byId("detail-title").textContent}: ${box.firstChild.textContent}`); // in another view
  }

  // The user's actions.

  #edit({ id, value }) {
    const { draft } = this.#open;
    this.#refusal = null;
    if (id === "detail-value") draft.type(value);
    else if (id === "detail-key") draft.typeName(value);
    else if (id === "detail-ttl") draft.ttl = value;
    else if (draft.value !== null) draft.switchTo(value);
    else this.#refuse({ title: "This is not valid Base64.", hint: "" });
    this.#render();
  }

  async #mayDiscard() {
    if (!this.#open?.isUnsaved) return true;
    const { key, draft, write, doubted } = this.#open;
    const sent = write ?? doubted;
    const unsaved = `Your ${sent?.octets ? "later " : ""}changes${key === null ? "" : ` to ${readable(key)}`} are not saved.`;
    return Boolean(await confirm({
      title: "Discard your changes?",
      words: [doubtOf(sent) + (sent?.octets && draft.equals(sent.octets) ? "If it was not, your changes are not saved." : unsaved)],
      yes: "Discard",
      danger: true,
      act: () => true,
    }));
  }

  async #reload() {
    const open = this.#open;
    if (!(await this.#mayDiscard()) || open !== this.#open) return;
    this.#refusal = null;
    open.discard();
  }

  /** Show an earlier value, and offer to restore it. */
  async #view(octets, revision, date) {
    const open = this.#open;
    const { key, stored } = open;
    const why = whyNotWrite(key) ?? (open.write === null ? null : "It can be restored once the outcome of the last write is known.");
    const titled = (title, element) => make("div", {}, make("h3", {}, title), element);
    const effect = stored.revision === null ? "Restoring creates the key again, without its earlier lease."
      : `Restoring writes this value again, as a new revision.${stored.lease === null ? "" : " The key keeps its lease."}`;
    const yes = await confirm({
      title: `Revision ${count(revision)}`,
      words: [`${readable(key)}${date === null ? "" : `, ${when(date)}`}`, why ?? effect],
      fields: stored.revision === null ? [viewOf(octets)] : [
        titled(`From the value of revision ${count(stored.revision)} to this one`, differenceOf(stored.octets, octets)),
        titled("The whole value", viewOf(octets)),
      ],
      yes: why === null ? "Restore" : "Close",
      isTold: why !== null,
      act: () => true,
    });
    if (!yes || why !== null || open !== this.#open) return;
    // A time to live that was typed is not lost: it applies to the restored value.
    const hasText = open.draft?.equals(open.draft.base.octets) === false;
    if ((hasText && !(await this.#mayDiscard())) || open !== this.#open || open.stored === null) return;
    if (open.stored.revision !== stored.revision) { // what was confirmed is not what would happen
      announce("Nothing was written: the key has changed meanwhile.");
      this.#view(octets, revision, date);
      return;
    }
    open.draft = Object.assign(new Draft(stored, { value: octets }), { ttl: open.draft.ttl });
    this.#save({ isMeant: true });
  }

  /**
   * Save the draft.  `over` is the record that the user has chosen to replace, if not the draft's base.
   * `isMeant` is whether the user has confirmed the name and the value, even if they look like slips.
   */
  #save({ over = null, isMeant = false } = {}) {
    const open = this.#open;
    const { state, stored, draft } = open;
    if (state === "saving" || draft === null) return;
    const key = open.key ?? toBinary(fromText(draft.name));
    const { revision } = over ?? (stored?.revision === null ? stored : draft.base);
    const ttl = revision === null ? draft.ttl.trim() : "";
    if (draft.value === null) this.#refuse({ title: "This is not valid Base64." });
    else if (!key) this.#refuse({ title: "The key is empty." });
    else if (!isAddressable(key)) this.#refuse({ title: "Browsers cannot address this key.", hint: "Use curl --path-as-is." });
    else if (!/^(0*[1-9]\d*)?$/.test(ttl)) this.#refuse({ title: "The time to live must be a whole number of seconds, at least 1." });
    else if (over === null && revision === null && draft.base.lease !== null && !ttl) {
      this.#refuse({
        title: endingOf(open),
        hint: `${notWritten(open.doubted)} The key had a lease: fill in a time to live, or create a key that never expires.`,
        actions: [["Create it without its lease", () => this.#save({ over: stored })]],
      });
    } else if (!isMeant && state === "new" && draft.nameDoubt !== null) {
      this.#refuse({ title: draft.nameDoubt, actions: [["Create anyway", () => this.#save({ isMeant: true })]] });
    } else if (!isMeant && breaksJSON(draft)) {
      this.#refuse({ title: "This is not valid JSON any more.", actions: [["Save anyway", () => this.#save({ over, isMeant: true })]] });
    } else this.#write({ key, octets: draft.value, revision, query: revision !== null ? "?keep_lease=true" : ttl ? `?ttl=${ttl}` : "" });
  }

  async #delete() {
    const open = this.#open;
    const { key, stored: { revision } } = open;
    const yes = await confirm({
      title: "Delete this key?",
      words: [
        readable(key),
        `It is deleted only if it is still at revision ${count(revision)}. Until its history is compacted, you can restore it: type its name as the prefix.`,
        ...(open.isUnsaved ? ["Your changes are not saved, and will be discarded."] : []),
      ],
      yes: "Delete",
      danger: true,
      act: () => true,
    });
    if (yes && open === this.#open) this.#write({ key, octets: null, revision, query: "", discarded: open.draft?.text });
  }

  async #write(request) {
    const open = this.#open;
    const { key, stored } = open;
    const [name, deletes] = [readable(request.key), request.octets === null];
    this.#refusal = null;
    try {
      const { revision } = await open.send(request);
      if (deletes) announce(`Deleted ${name}.`, stored && (() => undoDeletion(request.key, stored)));
      else announce(`Saved ${name}, revision ${count(revision)}.`);
      if (open !== this.#open) return;
      // Before the retry of a deletion, the user may have typed what its question did not cover.
      if (deletes && open.isUnsaved && open.draft.text !== request.discarded) open.read();
      else if (deletes) this.#replace(null);
      this.#owner.opened();
      if (this.key !== key) this.#owner.go(this.key);
    } catch (error) {
      if (!(error instanceof Problem)) throw error;
      if (open !== this.#open) announce(`${name} was ${error.unknown ? "possibly not" : "not"} ${deletes ? "deleted" : "saved"}: ${error.message}.`);
      else if (error.status === 412) await this.#explainConflict(open, request);
      else if (error.unknown) this.#showRefusal();
      else {
        this.#refuse(noticeOf(error));
        open.check();
      }
    }
    this.#render();
  }

  async #explainConflict(open, { key, octets }) {
    const [isNew, { doubted }] = [open.key === null, open];
    const hint = octets === null ? "It was not deleted." : notWritten(doubted);
    // A user who may write a key need not have the right to read it.
    const theirs = await (isNew ? readRecord(key).catch(() => null) : open.read());
    if (open !== this.#open || open.write !== null) return;
    if (isNew) this.#refuse({ title: "This key already exists.", hint, theirs, actions: [["Open it", () => this.#owner.go(key)]] });
    else if (open.state === "loaded") this.#refuse({ title: `${changeOf(doubted)}.`, hint });
    else this.#showRefusal();
  }
}
