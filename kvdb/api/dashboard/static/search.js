// The search for text in the names and values of the keys below a prefix.
//
// Rules: it reads pages at one revision, with the user's rights and one request at a time.  It
// always says how much it has searched, so that "nothing found" is never taken for more than it is,
// and it says when the store has moved on from its revision.

import { askCounted, onCredentials, Problem } from "./api.js";
import { field, fromText, percent, readable, toBinary, toText, visible } from "./bytes.js";
import { byId, hideProblem, make, say, showProblem } from "./dom.js";
import { bytes, capital, count, plural } from "./format.js";
import { indented } from "./json.js";
import { known, listablePrefixes } from "./rights.js";
import { isStale, readPath } from "./stale.js";

const MAX_KEYS = 200000; // that one search reads
const MAX_BYTES = 64 << 20; // of those keys and their values
const MAX_PAGES = 1000; // large values make pages short, also when only names are read
const MAX_FOUND = 500;
const PAGE_KEYS = 1000;
const AROUND = 40; // characters of a value that are shown on each side of the text

const isCount = (told) => Number.isInteger(told.revision) && Number.isInteger(told.count);
const isPage = (told) => Array.isArray(told.keys);

const patternOf = (text, flags) => new RegExp(text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"), flags);

/** [before, match, after] for the first match of `pattern` in `whole`, each passed through `show`; or null. */
function excerpt(pattern, whole, around, show) {
  const match = pattern.exec(whole);
  if (match === null) return null;
  const [start, end] = [match.index, match.index + match[0].length];
  const [first, last] = [Math.max(0, start - around), end + around];
  const [before, found, after] = [whole.slice(first, start), match[0], whole.slice(end, last)].map(show);
  return [(first > 0 ? "…" : "") + before, found, after + (last < whole.length ? "…" : "")];
}

/** A function that finds `text` in bytes, as they are stored or as the page shows them; it returns an `excerpt`. */
function finderOf(text) {
  const [inText, inBinary] = [patternOf(text, "iu"), patternOf(toBinary(fromText(text)), "i")];
  // The page changes only the white space around JSON's punctuation, and writes escapes with a backslash.
  const [mayBeIndented, mayBeEscaped] = [/[\s:,[\]{}]/.test(text), text.includes("\\")];
  return (octets, around = Infinity) => {
    const decoded = toText(octets);
    const inShown = (shown) => (shown ? excerpt(inText, shown, around, (part) => part.replace(/\n */g, " ")) : null);
    return (decoded === null ? excerpt(inBinary, toBinary(octets), around, readable) : excerpt(inText, decoded, around, visible))
      ?? inShown(mayBeIndented && decoded && indented(decoded)?.split("\n").map(visible).join("\n"))
      ?? inShown(mayBeEscaped && decoded && visible(decoded))
      ?? inShown(mayBeEscaped && readable(toBinary(octets)));
  };
}

const marked = ([before, found, after]) => [before, make("mark", {}, found), after];

/** Why a search has ended early, if it has reached a limit. */
function limitOf({ keys, size, pages, found }) {
  const limit = found >= MAX_FOUND ? plural(MAX_FOUND, "result") : keys >= MAX_KEYS ? plural(MAX_KEYS, "key")
    : size >= MAX_BYTES ? bytes(MAX_BYTES) : pages >= MAX_PAGES ? plural(MAX_PAGES, "request") : null;
  return limit && `Stopped at the limit of ${limit}; open a longer prefix to search the rest.`;
}

export class Search {
  #prefix = "";
  #running = null;
  #ended = null; // the text and the revision of the search whose results are shown
  #address;

  /** `address` returns the address of a key below a prefix in this page. */
  constructor(address) {
    this.#address = address;
    byId("search-form").addEventListener("submit", (event) => {
      event.preventDefault();
      this.start(byId("search-text").value);
    });
    byId("search-values").addEventListener("change", () => byId("search").hidden || this.start(byId("search-text").value));
    byId("search-stop").addEventListener("click", () => (this.#running ? this.cancel() : this.#clear()));
    byId("search-again").addEventListener("click", () => {
      byId("search-text").focus(); // the button vanishes
      this.start(this.#ended.text);
    });
    onCredentials(() => this.#clear());
  }

  /** Search below `prefix` from now on. */
  open(prefix) {
    if (prefix !== this.#prefix) this.#clear();
    this.#prefix = prefix;
  }

  /** The member's store has reached `revision`. */
  follow(revision) {
    if (this.#ended?.revision && revision > this.#ended.revision) byId("search-old").hidden = false;
  }

  cancel() {
    this.#running?.abort();
  }

  #clear() {
    this.cancel();
    this.#running = this.#ended = null;
    byId("search").hidden = byId("search-old").hidden = true;
    byId("search-found").replaceChildren();
    hideProblem(byId("search-problem"));
  }

  async start(text) {
    this.#clear();
    byId("search-text").value = text;
    if (text === "") return;
    const running = (this.#running = new AbortController());
    const job = {
      prefix: this.#prefix, find: finderOf(text), withValues: byId("search-values").checked, isStale: isStale(), signal: running.signal,
      revision: null, total: null, keys: 0, size: 0, pages: 0, found: 0, scope: "",
    };
    byId("search").hidden = false;
    this.#show(job, "Searching…");
    let [end, problem] = ["", null];
    try {
      end = await this.#run(job);
    } catch (error) {
      if (!running.signal.aborted && !(error instanceof Problem)) throw error;
      [end, problem] = running.signal.aborted ? ["Cancelled.", null] : ["The search is incomplete.", error];
    }
    if (running !== this.#running) return;
    this.#running = null;
    this.#show(job, end);
    if (problem === null) {
      this.#ended = { text, revision: job.revision };
      return;
    }
    const why = problem.status === 410 ? "The revision that was searched has been compacted" : capital(problem.message);
    showProblem(byId("search-problem"), why + ".", problem.status === 410 ? "" : problem.hint, [["Search again", () => this.start(text)]]);
  }

  /** Search, and return why that has ended early; empty if it has not. */
  async #run(job) {
    await known();
    const { prefixes, isPart } = listablePrefixes(job.prefix);
    if (isPart) job.scope = " Only the prefixes that you may read count.";
    const counting = () => this.#show(job, "The member is still counting or reading the keys…");
    const get = async (prefix, passes, ...more) => {
      const query = [`prefix=${percent(prefix)}`, ...more, ...(job.revision ? [`revision=${job.revision}`] : [])];
      const told = await askCounted(readPath("_/kv?" + query.join("&")), passes, { signal: job.signal, counting });
      job.signal.throwIfAborted();
      return told;
    };
    let total = 0;
    for (const prefix of prefixes) {
      const told = await get(prefix, isCount, "count_only=true");
      job.revision ??= told.revision;
      total += told.count;
    }
    job.total = total;
    for (const prefix of total ? prefixes : []) {
      for (let next = fromText(""); next !== null;) {
        const start = next.length ? [`start=${percent(toBinary(next))}`] : [];
        const page = await get(prefix, isPage, `limit=${PAGE_KEYS}`, `keys_only=${!job.withValues}`, ...start);
        job.pages += 1;
        for (const told of page.keys) if (job.found < MAX_FOUND) this.#look(job, told);
        if (job.keys < total && limitOf(job)) return limitOf(job);
        this.#show(job, "Searching…");
        next = field(page, "next");
      }
    }
    return "";
  }

  #look(job, told) {
    const [key, value] = [field(told, "key"), job.withValues ? field(told, "value") : null];
    job.keys += 1;
    job.size += key.length + (value?.length ?? 0);
    const [inName, inValue] = [job.find(key), value && job.find(value, AROUND)];
    if (!inName && !inValue) return;
    job.found += 1;
    const name = toBinary(key);
    byId("search-found").append(make("li", { class: "mono" },
      make("a", { href: this.#address(job.prefix, name) }, ...(inName ? marked(inName) : [readable(name)])),
      inValue ? make("div", { class: "muted" }, ...marked(inValue)) : null));
  }

  #show({ prefix, withValues, revision, total, keys, found, scope, isStale: wasStale }, state) {
    const what = total === null ? "No key has been searched"
      : `Found ${count(found)} in the names ${withValues ? "and values " : ""}of ${keys === total ? "all " : `${count(keys)} of `}${plural(total, "key")}`;
    const where = (prefix ? ` below ${readable(prefix)}` : "") + (revision ? `, at revision ${count(revision)}` : "");
    say(byId("search-note"), `${state} ${what}${where}.${scope}${wasStale ? " The keys are possibly stale." : ""}`.trim());
    say(byId("search-stop"), this.#running ? "Cancel" : "Clear");
    byId("search-note").ariaBusy = String(this.#running !== null);
    byId("search-progress").hidden = !this.#running;
    byId("search-progress").value = total ? keys / total : 0;
  }
}
