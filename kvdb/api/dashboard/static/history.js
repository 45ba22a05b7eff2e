// The changes of a key, and their values.

import { askJSON, Problem } from "./api.js";
import { field, percent } from "./bytes.js";
import { differenceOf } from "./difference.js";
import { byId, make, say } from "./dom.js";
import { capital, count, preview, when } from "./format.js";
import { readPath } from "./stale.js";

const AT_ONCE = 10; // changes that are loaded together

const isPage = (told) => Array.isArray(told.changes);

export class History {
  latest = null; // the newest change, if it is known
  #key = null;
  #generation = null;
  #next = null; // the revision before which there are more changes
  #loading = null;
  #hasFailed = false; // whether the newest changes could not be loaded for now
  #owner;
  #isOpen = new Map(); // revision -> whether the user has opened or closed what it changed
  #newest = null; // the button of the newest value, and the tag that replaces it while that is current

  /** `owner.loaded` is called when `latest` is new, and `owner.view` with a value and its revision and time. */
  constructor(owner) {
    this.#owner = owner;
    byId("history-more").addEventListener("click", () => this.#load(this.#next));
  }

  /**
   * Show the changes of `key`, or none for null; they are loaded again for each `generation`.
   * The newest one is marked as current only if it has `currentRevision`.
   */
  show(key, generation, currentRevision) {
    if (key !== this.#key || generation !== this.#generation) {
      this.#loading?.abort();
      this.#loading = null;
      if (key !== this.#key) this.#clear();
      [this.#key, this.#generation] = [key, generation];
      if (key !== null) this.#load(null);
    }
    if (this.#newest === null) return;
    const { button, tag } = this.#newest;
    if (this.latest.revision === currentRevision) button.replaceWith(tag);
    else tag.replaceWith(button);
  }

  /** Load the newest changes again if that has failed. */
  retry() {
    if (this.#hasFailed) this.#load(null);
  }

  #clear() {
    this.#hasFailed = false;
    this.latest = this.#newest = null;
    this.#isOpen.clear();
    byId("detail-history").hidden = true;
    byId("history").replaceChildren();
    byId("history-more").hidden = true;
    say(byId("history-note"), "");
  }

  async #load(before) {
    if (this.#loading) return;
    const { signal } = (this.#loading = new AbortController());
    const query = `key=${percent(this.#key)}&limit=${AT_ONCE}` + (before === null ? "" : `&before=${before}`);
    let page;
    try {
      page = await askJSON(readPath("_/history?" + query), isPage, { signal });
    } catch (error) {
      if (signal.aborted) return;
      if (!(error instanceof Problem)) throw error;
      // The value was refused as well, and the reason is there.
      page = { changes: [], next: before, isPassing: !error.lasting, why: error.refused ? "" : capital(error.message) + "." };
    }
    if (signal.aborted) return;
    this.#loading = null;
    if (before === null) this.#hasFailed = page.isPassing === true;
    // Without a new change the rows stay, and so do the older ones that the user has loaded.
    if (before === null && this.latest !== null && page.changes[0]?.revision === this.latest.revision) {
      this.#owner.loaded();
      return;
    }
    if (before === null) {
      byId("history").replaceChildren();
      [this.latest, this.#newest] = [page.changes[0] ?? null, null];
    }
    byId("history").append(...page.changes.map((change, at) => this.#row(change, page.changes[at + 1], before === null && at === 0)));
    this.#next = page.next;
    byId("detail-history").hidden = !byId("history").children.length && !page.why;
    byId("history-more").hidden = page.next === null;
    say(byId("history-note"), page.why ?? this.#end(page));
    if (before === null) this.#owner.loaded();
  }

  #end({ changes, next }) {
    if (next !== null || !changes.length) return "";
    const last = changes.at(-1);
    return last.version === 1 ? `Created at revision ${count(last.revision)}.` : "Older changes are compacted.";
  }

  /** `earlier` is the change before this one, if that is loaded. */
  #row(change, earlier, isNewest) {
    const octets = change.deleted ? null : field(change, "value");
    const [text, kind] = octets === null ? [change.expired ? "expired" : "deleted", "binary"] : preview(octets);
    const date = change.time === null ? null : new Date(change.time * 1000);
    const open = make("button", { type: "button", class: "quiet small", "aria-label": `Show revision ${change.revision}` }, "Show");
    open.addEventListener("click", () => this.#owner.view(octets, change.revision, date));
    if (isNewest && octets !== null) this.#newest = { button: open, tag: make("span", { class: "tag" }, "current") };
    return make("li", {},
      date === null ? make("span", { class: "muted" }, "–") : make("time", { datetime: date.toISOString() }, when(date)),
      make("span", { class: "muted" }, count(change.revision)),
      make("span", { class: "mono value", "data-kind": kind || null }, text),
      octets === null ? make("span", {}) : open,
      octets !== null && change.version > 1 ? this.#changes(change, octets, earlier, isNewest) : null);
  }

  /** What `change` has changed, which is compared only once it is opened. */
  #changes({ revision }, octets, earlier, isNewest) {
    const key = this.#key;
    const summary = make("summary", { "aria-label": `What changed in revision ${revision}` }, "What changed");
    const place = make("div", {});
    const box = make("details", { open: this.#isOpen.get(revision) ?? isNewest }, summary, place);
    summary.addEventListener("click", () => this.#isOpen.set(revision, !box.open));
    box.addEventListener("toggle", async () => {
      if (!box.open) return;
      let shown;
      try {
        const path = readPath(`_/history?key=${percent(key)}&limit=1&before=${revision}`);
        earlier ??= (await askJSON(path, isPage)).changes[0];
        shown = earlier ? differenceOf(field(earlier, "value"), octets) : "The value before this one is compacted.";
      } catch (error) {
        if (!(error instanceof Problem)) throw error;
        shown = `The value before this one cannot be read: ${error.message}.`;
      }
      place.replaceChildren(shown);
    });
    return box;
  }
}
