// Fetches the bytes of the prefixes in the tree of keys.
//
// Rules: one request is in flight at a time, and a level is measured again only after a change
// below it.  If the sizes cannot be had, the tree is shown without them.

import { askJSON, Problem } from "./api.js";
import { field, percent, toBinary } from "./bytes.js";

const PAUSE_MS = 2000; // between two rounds of requests, while keys keep changing
const PAGE = 100; // children in one response, which is the most that a level shows
const MAX_GRANTS = 50; // readable prefixes that are measured, with one request each

const isUsage = (usage) => Number.isInteger(usage.count) && Number.isInteger(usage.bytes);

// The member has applied every change that the page shows, so its own data is recent enough.
const askUsage = (prefix, ...more) =>
  askJSON("_/usage?" + [`prefix=${percent(prefix)}`, "consistency=stale", ...more].join("&"), isUsage, { quiet: true });

/** The total of a level, and the sizes of the prefixes on its page. */
async function measure(level) {
  const sizes = new Map();
  const last = [...level.prefixes.keys()].sort().at(-1);
  if (last === undefined) return { total: await askUsage(level.prefix), sizes };
  let [start, total] = [level.start, null];
  // Large values end a response early, but each response has at least one child.
  for (let asked = 0; asked < PAGE; asked += 1) {
    total = await askUsage(level.prefix, "delimiter=%2F", `limit=${PAGE}`, ...(start === null ? [] : [`start=${percent(start)}`]));
    for (const child of total.children) {
      const prefix = field(child, "prefix");
      if (prefix !== null) sizes.set(toBinary(prefix), child);
    }
    const next = field(total, "next");
    start = next === null ? null : toBinary(next);
    if (start === null || start > last) break;
  }
  return { total, sizes };
}

/** The sizes of the prefixes that a user may read, whose parent the user may not. */
async function measureGrants(level) {
  const sizes = new Map();
  for (const prefix of [...level.prefixes.keys()].slice(0, MAX_GRANTS)) sizes.set(prefix, await askUsage(prefix));
  return { total: null, sizes };
}

export class Sizes {
  #owner;
  #running = false;
  #timer = 0;

  /** `owner.levels` returns the levels on the screen, and `owner.measured` is called with one that has new sizes. */
  constructor(owner) {
    this.#owner = owner;
  }

  /** Measure the levels that have changed, after a pause. */
  later() {
    this.#timer ||= setTimeout(() => this.now(), PAUSE_MS);
  }

  /** Measure the levels that are new or have changed. */
  async now() {
    clearTimeout(this.#timer);
    this.#timer = 0;
    if (this.#running) return;
    this.#running = true;
    const done = new Set();
    const waiting = () => this.#owner.levels().filter((level) => level.loaded && !level.isMeasured);
    try {
      for (let level; (level = waiting().find((one) => !done.has(one)));) {
        done.add(level);
        await this.#measure(level);
      }
    } finally {
      this.#running = false;
    }
    if (waiting().length) this.later();
  }

  async #measure(level) {
    level.isMeasured = true; // a change during the request resets it
    try {
      Object.assign(level, await (level.isMenu ? measureGrants(level) : measure(level)));
    } catch (error) {
      if (!(error instanceof Problem)) throw error;
      Object.assign(level, { total: null, sizes: new Map() });
      if (!error.lasting) level.isMeasured = false;
    }
    this.#owner.measured(level);
  }
}
