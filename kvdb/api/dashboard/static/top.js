// The view of the member's busiest prefixes and clients, and its slowest watchers.
//
// Rule: the page asks only while this view is visible, because the member counts requests only
// while someone asks.

import { askJSON, onCredentials, POLL_TIMEOUT_MS, Problem } from "./api.js";
import { field, readable, toBinary } from "./bytes.js";
import { byId, hideProblem, make, say, showProblem } from "./dom.js";
import { bytes, capital, count, rate } from "./format.js";
import { known, onRights, readableGrants } from "./rights.js";

const POLL_MS = 2000;
const LISTS = ["prefixes", "clients", "watchers"];

const isTop = (top) => typeof top.seconds === "number" && LISTS.every((name) => Array.isArray(top[name]));

/** A field that holds a key, as a binary string; null if it is missing. */
function keyIn(entry, name) {
  const octets = field(entry, name);
  return octets === null ? null : toBinary(octets);
}

/**
 * The least depth at which each prefix that the user may read shows its requests.  The member hides
 * a shorter prefix, whose counts include those of other users' keys.
 */
function depthOfGrants() {
  const depths = (readableGrants() ?? []).filter(({ kind }) => kind === "prefix")
    .map(({ low }) => low.replace(/^\/|\/$/g, "").split("/").length);
  return Math.min(Math.max(1, ...depths), byId("top-depth").length);
}

const figure = (...content) => make("td", { role: "cell", class: "num" }, ...content);

const clientName = ({ user, address }) => [
  user === null ? make("span", { class: "muted" }, "anonymous") : make("bdi", {}, user),
  " ", make("span", { class: "mono muted" }, address ?? ""),
];

/** The keys that a watcher watches, in words. */
function watched(watcher) {
  const [prefix, key, start, end] = ["prefix", "key", "start", "end"].map((name) => keyIn(watcher, name));
  if (prefix !== null) return prefix === "" ? "all keys" : `${readable(prefix)}…`;
  if (key !== null) return readable(key);
  return `${readable(start)} to ${end === null ? "the end" : readable(end)}`;
}

/** The rows of prefixes or clients.  A bar shows each one's share of the busiest one's requests. */
function trafficRows(entries, seconds, nameOf) {
  const most = Math.max(1, ...entries.map(({ reads, writes }) => reads + writes));
  return entries.map((entry) => {
    const share = make("span", { class: "applied" });
    share.style.width = `${100 * (entry.reads + entry.writes) / most}%`;
    return make("tr", { role: "row" },
      make("th", { role: "rowheader", scope: "row" }, ...nameOf(entry), make("div", { class: "bar", "aria-hidden": "true" }, share)),
      figure(rate(entry.reads / seconds)), figure(rate(entry.writes / seconds)), figure(bytes(Math.round(entry.bytes / seconds))));
  });
}

const watcherRow = (watcher) => make("tr", { role: "row" },
  make("th", { role: "rowheader", scope: "row" }, ...clientName(watcher)),
  make("td", { role: "cell", class: "mono" }, watched(watcher)),
  figure(count(watcher.behind), watcher.paused ? make("div", { class: "small", "data-behind": true }, "not reading") : null));

export class Top {
  #address;
  #inside = false;
  #paused = false;
  #hasChosenDepth = false;
  #timer = 0;
  #asking = null;
  #problem = ""; // the error that is shown

  /** `address` returns the address of a prefix in the view of keys. */
  constructor(address) {
    this.#address = address;
    byId("top-depth").addEventListener("change", () => {
      this.#hasChosenDepth = true;
      this.#poll();
    });
    onRights(() => {
      if (!this.#hasChosenDepth) byId("top-depth").value = depthOfGrants();
    });
    byId("top-pause").addEventListener("click", () => {
      this.#paused = !this.#paused;
      say(byId("top-pause"), this.#paused ? "Resume" : "Pause");
      if (this.#paused) this.#stop();
      else this.#poll();
    });
    document.addEventListener("visibilitychange", () => this.#paused || this.#poll());
    onCredentials(() => this.#poll());
  }

  enter() {
    this.#inside = true;
    this.#poll();
  }

  leave() {
    this.#inside = false;
    this.#stop();
  }

  #stop() {
    clearTimeout(this.#timer);
    this.#asking?.abort();
  }

  async #poll() {
    this.#stop();
    if (!this.#inside || document.hidden) return;
    const { signal } = (this.#asking = new AbortController());
    let wait = POLL_MS;
    try {
      await known();
      const top = await askJSON(`_/top?depth=${byId("top-depth").value}`, isTop, { signal, timeout: POLL_TIMEOUT_MS });
      if (signal.aborted) return;
      this.#show(top);
    } catch (error) {
      if (signal.aborted) return;
      if (!(error instanceof Problem)) throw error;
      this.#fail(error);
      wait = Math.max(wait, error.waitMs);
    }
    if (!this.#paused) this.#timer = setTimeout(() => this.#poll(), wait);
  }

  #fail(error) {
    byId("top-lists").hidden = true;
    say(byId("top-note"), "");
    const text = `${capital(error.message)}.`;
    // Screen readers would announce the same error after every poll.
    if (text !== this.#problem) showProblem(byId("top-problem"), text, error.hint);
    this.#problem = text;
  }

  #show(top) {
    this.#problem = "";
    hideProblem(byId("top-problem"));
    byId("top-lists").hidden = false;
    const isCounted = top.seconds > 0;
    const notes = [isCounted ? `Requests to this member, averaged over the last ${count(Math.ceil(top.seconds))} s.` : "This member has begun to count its requests."];
    if (top.approximate) notes.push("There are too many prefixes or clients to count them all, so the rates are lower bounds.");
    if (!top.all_clients) notes.push("You see only the prefixes that you may read, and your own clients and watchers.");
    say(byId("top-note"), notes.join(" "));
    const idle = (what) => (isCounted ? `This member has had no requests ${what}.` : "Counting…");
    const rows = (entries, nameOf) => (isCounted ? trafficRows(entries, top.seconds, nameOf) : []);
    this.#fill("prefixes", rows(top.prefixes, (entry) => [this.#link(keyIn(entry, "prefix"))]),
      idle(readableGrants() === null ? "for keys" : "for a prefix of this depth that you may read"));
    this.#fill("clients", rows(top.clients, clientName), idle("from a client that you may see"));
    this.#fill("watchers", top.watchers.map(watcherRow), "No watcher is behind.");
  }

  #link(prefix) {
    return prefix === "" ? make("a", { href: this.#address("") }, "no prefix")
      : make("a", { href: this.#address(prefix), class: "mono" }, readable(prefix));
  }

  /** Replace the rows of a table, and keep the focus on the link that had it. */
  #fill(name, rows, whyEmpty) {
    const body = byId(`top-${name}`);
    const focused = body.contains(document.activeElement) ? document.activeElement.href : null;
    body.replaceChildren(...rows);
    body.parentElement.hidden = !rows.length;
    byId(`top-${name}-empty`).hidden = rows.length > 0;
    say(byId(`top-${name}-empty`), whyEmpty);
    if (focused === null) return;
    const same = [...body.querySelectorAll("a")].find((link) => link.href === focused);
    (same ?? byId("top-pause")).focus({ preventScroll: true });
  }
}
