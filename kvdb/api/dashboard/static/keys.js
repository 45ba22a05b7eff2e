// The view of keys: a tree below a prefix, updated by a watch.

import { askCounted, events, onCredentials, Problem } from "./api.js";
import { field, fromText, percent, readable, toBinary, unpercent } from "./bytes.js";
import { Detail } from "./detail.js";
import { byId, hideProblem, make, mark, offer, say, showProblem } from "./dom.js";
import { bytes, capital, clock, count, duration, plural, preview } from "./format.js";
import { offerHistory } from "./history_link.js";
import { Leases } from "./leases.js";
import { known, onRights, readableGrants, summary, whyNot } from "./rights.js";
import { Search } from "./search.js";
import { Sizes } from "./sizes.js";
import { isStale, onStale, readPath } from "./stale.js";
import { followTimeLeft } from "./time_left.js";
import { Tree } from "./tree.js";

const MAX_BACK = 1000; // previous pages that are remembered
const RENDER_MS = 150; // changes are batched for so long
const QUIET_MS = 3000; // screen readers do not announce changes that are more frequent
const GONE_MS = 4000; // how long a deleted key is still shown
const RETRY_MS = 1000;
const MAX_RETRY_MS = 15000;
const RESUME_MS = 30000; // after a longer gap the pages are read again instead of the missed changes
const MAX_CHAIN = 3; // prefixes that are opened together, as each is the only one in its level

const MAX_ORDERED = 1000; // entries on a page that is ordered by creation, since the member lists only by name
const MAX_WITH_VALUES = 4; // responses for one page that have values; further ones have keys only

const OLDEST_FIRST = "The oldest key is first. A lock's oldest key holds it, and the others wait in this order.";
const STILL_COUNTING = "The member is still counting the keys. After its start, that can take minutes in a large store.";

const isPage = (told) => Number.isInteger(told.revision) && Array.isArray(told.keys) && Array.isArray(told.prefixes);

const sleep = (ms, signal) => new Promise((resolve) => {
  const timer = setTimeout(resolve, ms);
  signal.addEventListener("abort", () => { clearTimeout(timer); resolve(); }, { once: true });
});

/** The address of this view, in the order that is chosen. */
export function address(prefix, key = null) {
  const parts = [];
  if (prefix) parts.push("prefix=" + percent(prefix));
  if (key !== null) parts.push("key=" + percent(key));
  if (byId("order").value === "creation") parts.push("order=creation");
  return "#/keys" + (parts.length ? "?" + parts.join("&") : "");
}

/** The entry of a key, from a page or a change; keeps only a preview of the value. */
const recordOf = (told) => ({
  preview: preview(field(told, "value")),
  revision: told.mod_revision ?? told.revision,
  created: told.create_revision,
  isLeased: "mod_revision" in told ? Boolean(told.lease) : null, // a change does not say
  left: told.seconds_left ?? null,
  gone: false,
});

/** Show a number of keys with the bytes of `usage`, if that is known; the tooltip has them unrounded. */
function showUsage(element, keys, usage) {
  say(element, usage === null ? keys : `${keys}, ${bytes(usage.bytes)}`);
  mark(element, "title", usage === null ? null : `${plural(usage.bytes, "byte")} of keys and values`);
}

export class Keys {
  #inside = false;
  #prefix = ""; // of all keys
  #byCreation = false; // the order of the keys, which is otherwise by name
  #tree = new Tree("");
  #place = ""; // the prefix that was opened last
  #rows = new Map(); // id -> its elements
  #revision = 0; // all changes up to it are shown
  #heard = 0; // when that was known, in milliseconds since 1970
  #isInRevision = false; // only some changes of the next revision are shown
  #watching = null;
  #isLive = false; // whether the watch delivers changes
  #watchState = ["wait", "Not live"]; // the arguments of the last `#showLive`
  #outage = null; // what the header says while the member does not respond
  #timer = 0;
  #retrying = 0; // the timer that loads a page again
  #said = -Infinity; // when a change was last shown
  #flash = new Set();
  #counting = new Set(); // the requests for which the member is still counting
  search = new Search(address);
  #wanted = null; // the text to search for once all keys are open
  #sizes = new Sizes({
    levels: () => (this.#inside && !document.hidden ? this.#tree.levels : []),
    measured: (level) => this.#tree.level(level.prefix) === level && this.#render(),
  });

  constructor() {
    new Leases(address);
    this.detail = new Detail({
      go: (key) => this.#inside && this.#go(this.#prefix, key),
      isWatched: (key) => this.#isLive && key.startsWith(this.#prefix),
      opened: () => this.#select(),
    });
    byId("prefix-form").addEventListener("submit", (event) => {
      event.preventDefault();
      const text = byId("prefix").value;
      if (text !== readable(this.#prefix)) this.#go(toBinary(fromText(text)), null);
      else this.#begin();
    });
    for (const input of [byId("prefix"), byId("search-text")]) {
      input.addEventListener("input", () => {
        const key = toBinary(fromText(input.value));
        offerHistory(key, address(this.#prefix, key), true);
      });
    }
    byId("new-key").addEventListener("click", () => this.detail.begin(this.#place));
    byId("page-first").addEventListener("click", () => this.#load(this.#tree.top, null, []));
    byId("page-next").addEventListener("click", () => this.#following(this.#tree.top));
    byId("page-back").addEventListener("click", () => this.#previous(this.#tree.top));
    byId("page-size").addEventListener("change", () => this.#begin());
    byId("order").addEventListener("change", () => this.#go(this.#prefix, this.detail.key));
    byId("search-all").addEventListener("click", () => {
      this.#wanted = readable(this.#prefix);
      this.#go("", null);
    });
    followTimeLeft(() => (this.#inside && !document.hidden && this.#byCreation && !this.#isMenu ? this.#tree.levels : []), () => this.#render());
    byId("keys").addEventListener("keydown", (event) => this.#step(event));
    document.addEventListener("visibilitychange", () => {
      // A stream uses one of the few connections that a browser opens to a server.
      if (!this.#inside) return;
      this.#sizes.now();
      if (document.hidden) {
        this.#unwatch();
        return;
      }
      this.detail.refresh();
      if (this.#tree.root.loaded && !this.#isMenu) this.#watch();
    });
    onRights(() => {
      const told = summary((text, prefix) => make("a", { href: address(prefix) }, text));
      byId("rights-note").replaceChildren(...told);
      byId("rights-note").hidden = !told.length;
      offer(byId("new-key"), whyNot("write"));
    });
    onCredentials(() => {
      if (this.#inside) this.#begin();
    });
    onStale(() => {
      if (this.#inside && !this.#tree.root.loaded) this.#begin(); // its request may wait for a majority
      else this.resume();
    });
  }

  get #isMenu() {
    return this.#tree.root.isMenu;
  }

  /** The most entries on a page of a level. */
  get #limit() {
    return this.#byCreation ? MAX_ORDERED : Number(byId("page-size").value);
  }

  enter(query) {
    const asked = Object.fromEntries(query.split("&").filter(Boolean).map((part) => {
      const [name, value = ""] = part.split("=");
      return [name, unpercent(value)];
    }));
    const prefix = asked.prefix || "";
    const isNew = !this.#inside || prefix !== this.#prefix;
    const isReordered = this.#byCreation !== (asked.order === "creation");
    if (!this.#inside) this.detail.refresh();
    this.#inside = true;
    this.#byCreation = asked.order === "creation";
    byId("order").value = this.#byCreation ? "creation" : "name";
    byId("page-size").disabled = this.#byCreation;
    say(byId("revision-head"), this.#byCreation ? "Created" : "Revision");
    if (prefix !== this.#prefix) {
      this.#prefix = prefix;
      for (const level of this.#tree.levels) level.loading?.abort();
      this.#tree = new Tree(prefix);
      this.#render();
    }
    if (isNew) {
      byId("prefix").value = readable(prefix);
      this.#begin(asked.key ?? null);
    } else if (isReordered) this.#reorder();
    this.detail.open(asked.key ?? null);
    this.search.open(prefix);
  }

  leave() {
    if (!this.#inside) return;
    this.#inside = false;
    this.search.cancel();
    this.#unwatch();
    for (const level of this.#tree.levels) level.loading?.abort();
  }

  /** The member responds again, or has lost or regained its majority: do not wait for the next retry. */
  resume() {
    if (!this.#inside || this.#isMenu || !this.#tree.root.loaded) return;
    this.#heard = 0; // it may have been restored from a backup
    if (!document.hidden) this.#watch();
  }

  /** Show `text` instead of the state of the watch, which stays open and silent if its member hangs; null ends that. */
  showOutage(text) {
    this.#outage = text;
    this.#renderLive();
  }

  #go(prefix, key) {
    const hash = address(prefix, key);
    if (location.hash === hash) this.detail.open(key);
    else location.hash = hash;
  }

  // Pages.

  /** Load the tree again; `key` is the one that is open. */
  async #begin(key = this.detail.key) {
    this.#unwatch();
    for (const level of this.#tree.levels) level.loading?.abort();
    const tree = this.#tree = new Tree(this.#prefix);
    this.#place = this.#prefix;
    this.#revision = Infinity;
    this.#showLive("wait", "Connecting");
    offerHistory(this.#prefix, address(this.#prefix, this.#prefix));
    mark(byId("keys"), "aria-busy", "true");
    await known();
    if (tree !== this.#tree || !this.#inside) return;
    const grants = this.#prefix === "" ? readableGrants() : null;
    tree.root.isMenu = grants !== null && grants.length > 0;
    if (this.#isMenu && grants.length === 1 && grants[0].kind === "prefix") {
      location.replace(address(grants[0].low, key)); // which comes here again
      return;
    }
    if (this.#wanted !== null) this.search.start(this.#wanted);
    this.#wanted = null;
    if (this.#isMenu) this.#showMenu(grants);
    else await this.#load(tree.root, null, [], MAX_CHAIN);
  }

  /** The prefixes and keys that the user may read, as others cannot be listed. */
  #showMenu(grants) {
    const { root } = this.#tree;
    for (const { kind, low } of grants) {
      if (kind === "prefix") root.prefixes.set(low, { count: null, more: false });
      else if (kind === "key") root.records.set(low, { preview: ["", ""], revision: null, gone: false });
    }
    root.loaded = true;
    mark(byId("keys"), "aria-busy", null);
    hideProblem(byId("list-problem"));
    this.#showLive("wait", "Open a prefix");
    this.#render();
    this.#sizes.now();
  }

  /** Load the first page of each open level again, since the order decides its size. */
  async #reorder() {
    for (const level of this.#isMenu ? [] : this.#tree.levels) {
      if (this.#tree.level(level.prefix) === level) await this.#load(level, null, []);
    }
  }

  #following(level) {
    this.#load(level, level.next, [...level.back, level.start].slice(-MAX_BACK));
  }

  #previous(level) {
    this.#load(level, level.back.at(-1) ?? null, level.back.slice(0, -1));
  }

  /**
   * Load a page of a level; open up to `chain` prefixes below it: those without siblings, and
   * the slash with which most keys begin.
   */
  async #load(level, start, back, chain = 0) {
    clearTimeout(this.#retrying);
    level.loading?.abort();
    const { signal } = (level.loading = new AbortController());
    mark(byId("keys"), "aria-busy", "true");
    let page;
    try {
      page = await this.#ask(level, start, signal);
    } catch (error) {
      if (signal.aborted) return;
      if (!(error instanceof Problem)) throw error;
      this.#failed(level, error, () => this.#retry(level, start, back, chain));
      return;
    }
    mark(byId("keys"), "aria-busy", null);
    [level.start, level.back] = [start, back];
    this.#take(level, page);
    this.#render();
    if (page.revision < this.#revision) { // it is the first page, or lacks changes that were shown before it came
      this.#revision = page.revision;
      if (!document.hidden) this.#watch();
    } else if (this.#watching === null && !document.hidden) this.#watch();
    const inner = level.prefix === "" && level.prefixes.has("/") ? "/" : level.single;
    if (chain && inner !== null && !this.#tree.level(inner)) await this.#open(inner, chain - 1);
  }

  async #retry(level, start, back, chain) {
    if (level.prefix === this.#prefix) await this.#load(this.#tree.root, start, back, chain);
    else await this.#load(this.#tree.open(level.prefix), start, back, chain);
  }

  #failed(level, error, again) {
    mark(byId("keys"), "aria-busy", null);
    if (level === this.#tree.root) {
      this.#unwatch();
      if (error.refused) this.#tree = new Tree(this.#prefix);
      this.#showLive("wait", "Not live");
    } else this.#tree.close(level.prefix);
    showProblem(byId("list-problem"), capital(error.message) + ".", error.hint,
      [["Try again", again]]);
    this.#render();
    if (error.lasting) return;
    const tree = this.#tree;
    clearTimeout(this.#retrying);
    this.#retrying = setTimeout(() => this.#inside && tree === this.#tree && again(), Math.max(RETRY_MS, error.waitMs));
  }

  /**
   * A full page.  Responses end by bytes, so large values take several: at most one for each
   * entry, all of the first one's revision unless that is compacted meanwhile.
   */
  async #ask(level, start, signal) {
    const limit = this.#limit;
    const page = { revision: null, records: new Map(), prefixes: new Map(), next: start };
    for (let asked = 0, left = limit; asked < limit && left > 0; asked += 1) {
      const query = [`prefix=${percent(level.prefix)}`, "delimiter=%2F", `limit=${left}`];
      if (page.next !== null) query.push(`start=${percent(page.next)}`);
      if (asked >= MAX_WITH_VALUES) query.push("keys_only=true");
      const get = (...more) => this.#askPart(readPath("_/kv?" + [...query, ...more].join("&")), signal);
      const part = !asked ? await get()
        : await get(`revision=${page.revision}`).catch((error) => (error.status === 410 ? get() : Promise.reject(error)));
      page.revision ??= part.revision;
      for (const told of part.keys) page.records.set(toBinary(field(told, "key")), recordOf(told));
      for (const told of part.prefixes) page.prefixes.set(toBinary(field(told, "prefix")), { count: told.count, more: told.more });
      left -= part.keys.length + part.prefixes.length;
      const next = field(part, "next");
      page.next = next === null ? null : toBinary(next);
      if (next === null) break;
    }
    return page;
  }

  /** One response for a page, with a note above the tree while the member counts its keys. */
  async #askPart(path, signal) {
    const showNote = () => say(byId("list-counting"), this.#counting.size ? STILL_COUNTING : "");
    const counting = () => {
      hideProblem(byId("list-problem")); // of an earlier attempt, such as one during the member's restart
      this.#counting.add(counting);
      showNote();
    };
    try {
      return await askCounted(path, isPage, { signal, counting });
    } finally {
      this.#counting.delete(counting);
      showNote();
    }
  }

  #take(level, page) {
    hideProblem(byId("list-problem"));
    this.#heard = Date.now();
    Object.assign(level, page, { loaded: true, isMeasured: false });
    this.#sizes.now();
  }

  /** Open a prefix in the tree. */
  async #open(prefix, chain = MAX_CHAIN) {
    this.#place = prefix;
    await this.#load(this.#tree.open(prefix), null, [], chain);
  }

  #toggle(prefix) {
    if (this.#isMenu) this.#go(prefix, null);
    else if (this.#tree.level(prefix)) {
      this.#tree.close(prefix);
      this.#place = this.#prefix;
      this.#render();
    } else this.#open(prefix);
  }

  // Changes.

  #unwatch() {
    this.#watching?.abort();
    this.#watching = null;
    this.#isLive = false;
  }

  async #watch() {
    this.#unwatch();
    const { signal } = (this.#watching = new AbortController());
    let wait = RETRY_MS;
    this.#showLive("wait", "Connecting");
    while (!signal.aborted) {
      let why = "the stream has ended";
      let asked = 0;
      try {
        // A watch repeats the whole of a revision that was cut, which would count keys twice.
        if (this.#isInRevision || Date.now() - this.#heard > RESUME_MS) {
          await this.#reload(signal);
          this.#isInRevision &&= signal.aborted;
        }
        if (signal.aborted) return;
        if (isStale()) { // a watch needs a majority, and `resume` starts it again
          this.#showLive("wait", "Possibly stale");
          return;
        }
        const query = `prefix=${percent(this.#prefix)}&since=${this.#revision}`;
        for await (const [name, id, data] of events("_/watch?" + query, signal)) {
          if (signal.aborted) return;
          this.#heard = Date.now();
          const told = JSON.parse(data);
          if (name === "end") throw new Problem(told.status ?? 503, told.detail ?? why);
          if (name === "ready") {
            wait = RETRY_MS;
            this.#showLive("good", "Live");
            this.detail.check();
          }
          if (name === "put" || name === "delete") {
            this.#changed(name, told);
            this.#isInRevision = id !== String(told.revision);
          }
          if (/^\d+$/.test(id ?? "")) {
            this.#revision = Number(id);
            this.#tree.applied(this.#revision);
          }
        }
      } catch (error) {
        if (signal.aborted) return;
        if (error instanceof Problem) [why, asked] = [error.message, error.waitMs];
        if (error.status === 410) this.#heard = 0; // the missed changes are compacted
        else if (error.lasting) {
          this.#showLive("bad", "Not live", why);
          return;
        }
      }
      this.#showLive("wait", "Reconnecting", why);
      await sleep(Math.max(wait, asked), signal);
      wait = Math.min(2 * wait, MAX_RETRY_MS);
    }
  }

  /** Load all pages again, instead of the changes since. */
  async #reload(signal) {
    let oldest = Infinity;
    for (const level of this.#tree.levels) {
      const page = await this.#ask(level, level.start, signal);
      this.#take(level, page);
      oldest = Math.min(oldest, page.revision);
    }
    this.#revision = oldest;
    this.#render();
  }

  #showLive(state, text, why = "") {
    this.#isLive = state === "good";
    this.#watchState = [state, text, why];
    this.#renderLive();
  }

  #renderLive() {
    const [state, text, why] = this.#outage === null ? this.#watchState : ["bad", this.#outage];
    mark(byId("live"), "data-state", state);
    mark(byId("live"), "title", why || null);
    say(byId("live-text"), text);
  }

  #changed(name, told) {
    const octets = field(told, "key");
    if (octets === null) return;
    const key = toBinary(octets);
    const gone = name === "delete";
    this.detail.changed(key, told.revision, told.expired ? "expired" : gone ? "deleted" : null);
    const at = new Date((told.time ?? Date.now() / 1000) * 1000);
    this.last = `${told.expired ? "Expired" : gone ? "Deleted" : "Written"}: ${readable(key)}, revision ${count(told.revision)}, ${clock(at)}`;
    const added = gone ? -1 : told.previous_revision === 0 ? 1 : 0;
    const record = gone ? null : recordOf(told);
    const level = this.#tree.apply(key, record, added, told.revision, this.#limit);
    if (record !== null && level !== null) this.#flash.add(key);
    const left = gone ? level?.records.get(key) : undefined;
    if (left) {
      left.expired = told.expired;
      setTimeout(() => {
        if (level.records.get(key) !== left) return;
        level.records.delete(key);
        this.#later();
      }, GONE_MS);
    }
    this.#sizes.later();
    this.#later();
  }

  #later() {
    if (this.#timer) return;
    this.#timer = setTimeout(() => {
      this.#timer = 0;
      const emptied = this.#tree.levels.find((level) => level.loaded && !level.size && level.next !== null);
      if (emptied) {
        this.#load(emptied, emptied.start, emptied.back); // show the following keys
        return;
      }
      const { single } = this.#tree.root;
      if (single !== null && !this.#tree.level(single)) this.#open(single); // the first key of all
      this.#render();
      const now = performance.now();
      mark(byId("last-change"), "aria-live", now - this.#said < QUIET_MS ? "off" : "polite");
      this.#said = now;
      say(byId("last-change"), this.last ?? "");
    }, RENDER_MS);
  }

  // Display.

  #render() {
    const body = byId("keys");
    // A key can have the name of a prefix.
    const idOf = ({ level, entry }) => entry === null ? `more ${level.prefix}` : `${level.prefixes.has(entry) ? "in" : "at"} ${entry}`;
    const shown = this.#tree.rows(this.#byCreation).map((row) => ({ ...row, id: idOf(row) }));
    const ids = new Set(shown.map((row) => row.id));
    for (const [id, row] of this.#rows) {
      if (ids.has(id)) continue;
      if (row.row.contains(document.activeElement)) byId("prefix").focus();
      row.row.remove();
      this.#rows.delete(id);
    }
    shown.forEach(({ id, level, depth, entry }, at) => {
      const isPrefix = level.prefixes.has(entry);
      let row = this.#rows.get(id);
      if (!row) {
        row = entry === null ? this.#newPager(level) : isPrefix ? this.#newPrefix(entry) : this.#newKey(entry);
        this.#rows.set(id, row);
      }
      if (body.children[at] !== row.row) body.insertBefore(row.row, body.children[at] ?? null);
      row.row.style.setProperty("--depth", depth);
      if (entry === null) {
        row.level = level;
        row.back.disabled = !level.back.length;
        row.next.disabled = level.next === null;
        return;
      }
      say(row.name, this.#nameOf(entry, level));
      if (isPrefix) this.#showPrefix(row, entry, level);
      else this.#showKey(row, level.records.get(entry));
      if (!isPrefix && this.#flash.has(entry)) {
        row.row.classList.remove("changed");
        void row.row.offsetWidth; // restarts the animation
        row.row.classList.add("changed");
      }
    });
    this.#flash.clear();
    this.#select();
    this.#showPager();
  }

  /** An entry without the part that the rows above it, or the field for the prefix, show. */
  #nameOf(entry, level) {
    const base = level !== this.#tree.top ? level.prefix
      : this.#prefix.length > 1 ? this.#prefix.slice(0, this.#prefix.lastIndexOf("/") + 1) : "";
    return readable(entry.slice(base.length) || entry);
  }

  #newRow(entry, act, ...cells) {
    const name = make("span", { class: "name" });
    const open = make("button", { type: "button", class: "key-name mono", "aria-label": readable(entry), title: readable(entry) }, name);
    open.addEventListener("click", act);
    for (const cell of cells) cell.addEventListener("click", () => getSelection().isCollapsed && act());
    return { row: make("tr", { role: "row" }, make("th", { role: "rowheader", scope: "row" }, open), ...cells), open, name };
  }

  #newKey(key) {
    const value = make("span", { class: "mono value" });
    const revision = make("span", {});
    const left = make("span", { class: "tag left", title: "The time that the key's lease has left" });
    const made = this.#newRow(key, () => this.#go(this.#prefix, key),
      make("td", { role: "cell", "data-label": "Value" }, left, value),
      make("td", { role: "cell", "data-label": "Revision", class: "num" }, revision));
    return { ...made, value, revision, left, key };
  }

  #newPrefix(prefix) {
    const keys = make("span", { class: "muted" });
    const made = this.#newRow(prefix, () => this.#toggle(prefix),
      make("td", { role: "cell" }, keys), make("td", { role: "cell", class: "num" }));
    made.row.classList.add("prefix");
    return { ...made, keys };
  }

  /** The last row of a level that has other pages. */
  #newPager(level) {
    const button = (text, act) => {
      const made = make("button", { type: "button", class: "quiet small", "aria-label": `${text} of ${readable(level.prefix)}` }, text);
      made.addEventListener("click", () => act(row.level));
      return made;
    };
    const back = button("Back", (one) => this.#previous(one));
    const next = button("More", (one) => this.#following(one));
    const row = { row: make("tr", { role: "row", class: "more" }, make("td", { role: "cell", colspan: 2 }, back, next), make("td", { role: "cell", class: "num" })), back, next, level };
    return row;
  }

  #showKey(row, record) {
    const [text, kind] = record.gone ? [record.expired ? "expired" : "deleted", "binary"] : record.preview;
    say(row.value, text);
    mark(row.value, "data-kind", kind || null);
    const revision = this.#byCreation ? record.created : record.revision;
    say(row.revision, revision ? count(revision) : "");
    const hasLease = this.#byCreation && record.isLeased && !record.gone;
    say(row.left, !hasLease ? "" : record.left === null ? "lease" : `${duration(Math.max(record.left, 1))} left`);
    mark(row.row, "data-gone", record.gone ? "yes" : null);
  }

  #showPrefix(row, prefix, level) {
    const listed = level.prefixes.get(prefix);
    const usage = level.sizes.get(prefix) ?? null;
    // The watch keeps a listed count up to date, unless the list gave none or only a lower bound.
    if (listed.count !== null && !listed.more) showUsage(row.keys, plural(listed.count, "key"), usage);
    else if (usage !== null) showUsage(row.keys, plural(usage.count, "key"), usage);
    else showUsage(row.keys, listed.more ? `${count(listed.count)}+ keys` : "", null);
    const isOpen = Boolean(this.#tree.level(prefix));
    mark(row.open, "aria-expanded", this.#isMenu ? null : String(isOpen));
  }

  #select() {
    for (const { row, open, key } of this.#rows.values()) {
      if (key === undefined) continue;
      mark(open, "aria-current", key === this.detail.key ? "true" : null);
      mark(row, "data-open", key === this.detail.key ? "yes" : null);
    }
  }

  #showPager() {
    const { top, root } = this.#tree;
    const empty = byId("list-empty");
    empty.hidden = top.size > 0 || !root.loaded;
    if (!top.size) {
      say(empty, top.start !== null ? "There are no keys on this page any more."
        : this.#prefix === "" ? "There are no keys yet." : `No key begins with ${readable(this.#prefix)}`);
    }
    // A user with a narrow role is refused a prefix that another would find empty.
    const isMissing = root.loaded ? !top.size && top.start === null : !byId("list-problem").hidden;
    byId("search-all").hidden = !isMissing || this.#prefix === "";
    const isCut = this.#byCreation && this.#tree.levels.some((level) => level.start !== null || level.next !== null);
    say(byId("order-note"), !this.#byCreation ? "" : OLDEST_FIRST
      + (isCut ? ` A folder has more than ${count(MAX_ORDERED)} entries, so each of its pages is ordered by itself: the oldest key may be on another.` : ""));
    byId("pages").hidden = top.start === null && top.next === null;
    byId("page-first").disabled = top.start === null;
    byId("page-back").disabled = !top.back.length;
    byId("page-next").disabled = top.next === null;
    const told = [];
    if (top.prefixes.size) told.push(plural(top.prefixes.size, "prefix", "prefixes"));
    if (top.records.size || !told.length) told.push(plural(top.records.size, "key"));
    if (top.start !== null) told.push(`page ${top.back.length + 1}`);
    else if (top.next !== null) told.push("first page");
    say(byId("list-note"), root.loaded ? told.join(", ") : "");
    showUsage(byId("list-total"), root.total === null ? "" : `In all: ${plural(root.total.count, "key")}`, root.total);
  }

  /** The arrow keys move the focus through the tree, and open and close prefixes. */
  #step(event) {
    const buttons = [...byId("keys").querySelectorAll(".key-name")];
    const at = buttons.indexOf(document.activeElement);
    if (at < 0) return;
    const way = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    const isOpen = { ArrowRight: "false", ArrowLeft: "true" }[event.key];
    if (way) buttons[Math.max(0, Math.min(buttons.length - 1, at + way))].focus();
    else if (isOpen && buttons[at].getAttribute("aria-expanded") === isOpen) buttons[at].click();
    else return;
    event.preventDefault();
  }
}
