// The tree of keys, folded at slashes: a level for each prefix that is open, with one page
// of its keys and prefixes.
//
// Rules: a level has at most `limit` entries, and at most MAX_LEVELS are open: the oldest is
// closed.  A change is applied to a level only if it is newer than the page.

const DELIMITER = "/";
export const MAX_LEVELS = 20;

const compare = (a, b) => (a < b ? -1 : a > b ? 1 : 0);

export class Level {
  start = null; // of this page; null for the first
  back = []; // starts of the previous pages
  next = null;
  records = new Map(); // key -> record
  prefixes = new Map(); // prefix -> { count, more }
  revision = 0; // all changes up to it are shown
  total = null; // { count, bytes } of all keys with the prefix; null while unknown
  sizes = new Map(); // prefix -> { count, bytes }
  isMeasured = false; // whether `total` and `sizes` were asked for since the last change
  isMenu = false; // whether it lists only what the user may read, each prefix to be opened
  loaded = false;
  loading = null; // aborts the request in progress

  constructor(prefix) {
    this.prefix = prefix;
  }

  get size() {
    return this.records.size + this.prefixes.size;
  }

  /** The only entry, if that is a prefix. */
  get single() {
    const isWhole = this.start === null && this.next === null;
    return isWhole && this.size === 1 && this.prefixes.size === 1 ? [...this.prefixes.keys()][0] : null;
  }

  get entries() {
    return [...this.records.keys(), ...this.prefixes.keys()].sort(compare);
  }

  /** The keys, the oldest first, and then the prefixes. */
  get entriesByCreation() {
    const created = (entry) => this.records.get(entry)?.created ?? Number.MAX_SAFE_INTEGER;
    return this.entries.sort((a, b) => created(a) - created(b));
  }

  has(entry) {
    return (this.start === null || entry >= this.start) && (this.next === null || entry < this.next);
  }

  /** A key below `prefix` was added (1), deleted (-1) or changed (0). */
  count(prefix, added) {
    const known = this.prefixes.get(prefix) ?? { count: 0, more: added === 0 };
    const count = known.more ? known.count : known.count + added;
    if (count > 0 || known.more) this.prefixes.set(prefix, { ...known, count });
    else this.prefixes.delete(prefix);
  }

  /** Keep the size of the page: what no longer fits belongs to the next one. */
  trim(limit) {
    if (this.size <= limit) return;
    const { entries } = this;
    for (const entry of entries.slice(limit)) {
      this.records.delete(entry);
      this.prefixes.delete(entry);
    }
    this.next = entries[limit];
  }
}

export class Tree {
  #levels = new Map(); // prefix -> level; the first one is the root

  constructor(prefix) {
    this.root = this.open(prefix);
  }

  get levels() {
    return [...this.#levels.values()];
  }

  level(prefix) {
    return this.#levels.get(prefix) ?? null;
  }

  open(prefix) {
    const level = new Level(prefix);
    this.#levels.set(prefix, level);
    if (this.#levels.size > MAX_LEVELS) {
      const oldest = this.levels.find((one) => !prefix.startsWith(one.prefix));
      if (oldest) this.close(oldest.prefix);
    }
    return level;
  }

  /** Close a level and those below it. */
  close(prefix) {
    for (const [name, level] of this.#levels) {
      if (level === this.root || !name.startsWith(prefix)) continue;
      level.loading?.abort();
      this.#levels.delete(name);
    }
  }

  /** The level that is shown first: a root with a single prefix would only add a row. */
  get top() {
    const inner = this.level(this.root.single);
    return inner?.loaded ? inner : this.root;
  }

  /**
   * Apply a change of a key; `added` is as in `Level.count`, and a deleted key is only
   * marked.  Returns the level that has the key, if that is open.
   */
  apply(key, record, added, revision, limit) {
    for (let level = this.root; level !== null;) {
      const end = key.indexOf(DELIMITER, level.prefix.length);
      const prefix = end < 0 ? null : key.slice(0, end + 1);
      level.isMeasured = false;
      const isNews = revision > level.revision && level.has(prefix ?? key);
      if (prefix === null) {
        if (!isNews) return null;
        if (record !== null) level.records.set(key, record);
        else if (level.records.has(key)) level.records.get(key).gone = true;
        level.trim(limit);
        return level;
      }
      if (isNews) {
        level.count(prefix, added);
        level.trim(limit);
        if (!level.prefixes.has(prefix)) this.close(prefix);
      }
      level = this.level(prefix);
    }
    return null;
  }

  /** All changes up to `revision` were applied. */
  applied(revision) {
    for (const level of this.levels) level.revision = Math.max(level.revision, revision);
  }

  /** The rows in order: { level, depth }, and an `entry` or, after the last one, none. */
  rows(byCreation = false) {
    const { top } = this;
    const rows = [];
    const add = (level, depth) => {
      for (const entry of byCreation ? level.entriesByCreation : level.entries) {
        rows.push({ level, depth, entry });
        const inner = level.prefixes.has(entry) ? this.level(entry) : null;
        if (inner?.loaded) add(inner, depth + 1);
      }
      if (level !== top && (level.next !== null || level.back.length)) rows.push({ level, depth, entry: null });
    };
    add(top, 0);
    return rows;
  }
}
