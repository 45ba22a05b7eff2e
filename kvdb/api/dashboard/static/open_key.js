// The state of the key in the editor: what the store has, and the user's draft beside it.
//
//   new      the key has no name yet
//   loading  the key is read for the first time
//   loaded   the draft began from the record that the store has
//   changed  another client has written the key since the draft began
//   gone     the key does not exist
//   failed   the last read has failed
//   saving   a write or a deletion is in flight
//   unsure   the outcome of a write or a deletion is unknown
//
// Rules: each opened key gets an object of its own, so a late response cannot reach another key.
// Reads go on during an edit, but replace only a draft in which nothing is unsaved.

import { newToken, Problem } from "./api.js";
import { isSame } from "./bytes.js";
import { Draft } from "./draft.js";
import { ABSENT, readRecord, writeRecord } from "./records.js";
import { isStale } from "./stale.js";

const FOLLOW_MS = 500; // the shortest interval between reads of a key that changes

export class OpenKey {
  key; // a binary string; null until a new key is saved
  stored = null; // the record that the store had last; null if it is unknown
  draft = null; // null while there is nothing to edit
  failure = null; // the Problem of the last read
  write = null; // the write that is in flight, or whose outcome is unknown: then it has a `problem`
  doubted = null; // the last write of unknown outcome, even after another attempt, until the draft begins anew
  ending = null; // once the key has vanished while open: "deleted", "expired" or "unknown"
  generation = 0; // grows whenever the key's history may have changed
  #isBehind = false; // whether the store may have something newer than `stored`
  #newestEvent = 0; // the highest revision that was reported since the last read began
  #reading = null;
  #checksAgain = false;
  #readAt = -Infinity;
  #timer = 0;
  #isClosed = false;
  #updated;

  /** `updated` is called after each change of the state.  Without a `key`, `name` is proposed for a new one. */
  constructor(key, updated, name = "") {
    this.key = key;
    this.#updated = updated;
    if (key === null) [this.stored, this.draft] = [ABSENT, new Draft(ABSENT, { name })];
  }

  get state() {
    if (this.write !== null) return this.write.problem ? "unsure" : "saving";
    if (this.key === null) return "new";
    if (this.failure !== null) return "failed";
    if (this.stored === null) return "loading";
    if (this.stored.revision === null) return "gone";
    return this.stored.revision === this.draft.base.revision ? "loaded" : "changed";
  }

  /** Whether the draft has something that the user would lose. */
  get isUnsaved() {
    return this.draft !== null && (this.draft.isEdited || this.draft.base.revision !== this.stored?.revision);
  }

  /** The revision that the store has now; null if there is none, or if that is in doubt. */
  get currentRevision() {
    return ["loaded", "changed"].includes(this.state) && !this.#isBehind && !isStale() ? this.stored.revision : null;
  }

  close() {
    this.#isClosed = true;
    this.#stopReading();
  }

  /** Drop the draft, and a write of unknown outcome, in favour of what the store has. */
  discard() {
    if (this.state === "changed") this.doubted = null;
    if (this.state === "unsure") this.write = null;
    this.draft = this.stored && new Draft(this.stored, { mode: this.draft?.mode });
    this.read();
  }

  /** A watch has reported a change of the key; `ending` is null unless it has removed the key. */
  changed(revision, ending) {
    if (revision <= (this.stored?.revision ?? 0)) return;
    this.#newestEvent = Math.max(this.#newestEvent, revision);
    if (this.write !== null) return; // the key is read once the outcome is known
    if (ending !== null && this.stored?.revision) {
      this.#stopReading();
      this.#take(ABSENT);
      this.ending = ending;
    } else {
      this.#isBehind = true;
      if (this.#reading === null) this.#readSoon();
    }
    this.#updated();
  }

  /** Read the key now.  Until the response, nothing counts as current. */
  read() {
    this.#isBehind = true;
    return this.#fetch(false);
  }

  /** Make sure that `stored` still holds, and learn how long its lease has left. */
  check() {
    // The response to a read in flight may be older than the reason for this check.
    if (this.#reading !== null) this.#checksAgain = true;
    else this.#fetch(true);
  }

  #readSoon() {
    clearTimeout(this.#timer);
    const wait = this.#readAt + FOLLOW_MS - performance.now();
    if (wait > 0) this.#timer = setTimeout(() => this.read(), wait);
    else this.read();
  }

  #stopReading() {
    clearTimeout(this.#timer);
    this.#reading?.abort();
    this.#reading = null;
  }

  async #fetch(isCheck) {
    // During a write, a read could take the user's own change for another client's.
    if (this.key === null || this.write !== null || this.#isClosed) return;
    this.#stopReading();
    const { signal } = (this.#reading = new AbortController());
    [this.#newestEvent, this.#checksAgain] = [0, false];
    if (!isCheck) this.#readAt = performance.now();
    this.#updated();
    try {
      const record = await readRecord(this.key, { signal, known: isCheck ? this.stored ?? ABSENT : ABSENT });
      if (signal.aborted) return;
      if (!isCheck) this.generation += 1;
      this.#take(record);
    } catch (error) {
      if (signal.aborted) return;
      if (!(error instanceof Problem)) throw error;
      this.failure = error;
      if (error.refused) [this.draft, this.stored] = [this.isUnsaved ? this.draft : null, null];
    }
    this.#reading = null;
    this.#isBehind = this.#newestEvent > (this.stored?.revision ?? 0);
    if (this.#isBehind) this.#readSoon();
    else if (this.#checksAgain) this.check();
    this.#updated();
  }

  #take(record) {
    const { draft, stored } = this;
    const isNews = record.revision !== stored?.revision;
    if (isNews || this.failure !== null) this.generation += 1;
    if (isNews) this.ending = record.revision === null && (stored ?? draft?.base)?.revision ? "unknown" : null;
    const isInStore = record.revision !== null && draft?.equals(record.octets) && draft.ttl === "";
    if (isNews && (!this.isUnsaved || isInStore)) {
      this.draft = new Draft(record, { mode: stored?.revision ? draft.mode : null });
      if (record.revision !== null) this.doubted = null;
    }
    [this.stored, this.failure] = [record, null];
  }

  /**
   * Send `request`, which is the argument of `writeRecord` without a token.  Returns the new record.
   * Throws a Problem; if the outcome is unknown, the state becomes "unsure".
   */
  async send(request) {
    const [{ key, octets, revision, query }, last] = [request, this.write];
    const isRetry = last !== null && last.key === key && last.revision === revision && last.query === query
      && (last.octets === null || octets === null ? last.octets === octets : isSame(last.octets, octets));
    // With the token of its first attempt, a write is applied only once.
    const write = this.write = { ...request, problem: null, token: isRetry ? last.token : newToken() };
    this.#stopReading();
    this.#updated();
    try {
      const record = await writeRecord(write);
      this.write = null;
      if (octets !== null) this.#saved(key, record, revision);
      return record;
    } catch (error) {
      if (error.unknown) [write.problem, this.doubted] = [error, write];
      else this.write = null;
      this.#isBehind = true;
      throw error;
    }
  }

  #saved(key, record, replaced) {
    // The response does not name a lease that was kept.
    const { lease, secondsLeft } = replaced === null ? record : this.stored ?? record;
    this.key = key;
    this.stored = { ...record, lease, secondsLeft };
    this.failure = this.ending = this.doubted = null;
    this.generation += 1;
    this.#isBehind = this.#newestEvent > record.revision;
    if (this.draft.equals(record.octets)) this.draft = new Draft(this.stored, { mode: this.draft.mode });
    else this.draft.rebase(this.stored);
    this.check();
  }
}
