// The list of leases, and the keys of those that the user has chosen; both are updated while the list is open.

import { askJSON, onCredentials, Problem } from "./api.js";
import { field, readable, toBinary } from "./bytes.js";
import { byId, hideProblem, make, mark, put, say, showProblem } from "./dom.js";
import { capital, count, duration } from "./format.js";
import { isStale } from "./stale.js";

const POLL_MS = 2000;
const MOST = 100; // leases, and keys of one lease

const isList = (told) => Array.isArray(told.leases);
const isLease = (told) => Array.isArray(told.keys);

export class Leases {
  #address;
  #rows = new Map(); // id -> its elements
  #timer = 0;

  /** `address` returns the address of a key in this page. */
  constructor(address) {
    this.#address = address;
    byId("leases-card").addEventListener("toggle", () => this.#poll());
    document.addEventListener("visibilitychange", () => this.#poll());
    onCredentials(() => this.#clear());
  }

  #clear() {
    this.#show({ leases: [] });
    say(byId("leases-note"), "");
  }

  async #poll() {
    clearTimeout(this.#timer);
    const card = byId("leases-card");
    if (!card.open || document.hidden) return;
    if (isStale()) {
      this.#clear();
      hideProblem(byId("leases-problem"));
      say(byId("leases-note"), "Leases cannot be listed until this member reaches a majority.");
    } else if (card.checkVisibility()) {
      try {
        this.#show(await askJSON(`_/leases?limit=${MOST}`, isList, { quiet: true }));
        hideProblem(byId("leases-problem"));
        for (const [id, row] of this.#rows) if (!row.keys.hidden) await this.#showKeys(id, row.keys);
      } catch (error) {
        if (!(error instanceof Problem)) throw error;
        if (error.refused) this.#clear();
        showProblem(byId("leases-problem"), capital(error.message) + ".");
      }
    }
    clearTimeout(this.#timer); // another call may have set it
    this.#timer = setTimeout(() => this.#poll(), POLL_MS);
  }

  #show({ leases, next }) {
    const ids = new Set(leases.map((lease) => lease.id));
    for (const [id, row] of this.#rows) {
      if (ids.has(id)) continue;
      row.row.remove();
      this.#rows.delete(id);
    }
    leases.forEach((lease, at) => {
      const row = this.#rows.get(lease.id) ?? this.#newRow(lease.id);
      const body = byId("leases");
      if (body.children[at] !== row.row) body.insertBefore(row.row, body.children[at] ?? null);
      say(row.left, `${duration(lease.seconds_left)} of ${count(lease.ttl)} s`);
    });
    say(byId("leases-note"), next ? `The first ${MOST} leases.` : leases.length ? "" : "There are no leases.");
  }

  #newRow(id) {
    const left = make("span", {});
    const keys = make("div", { class: "mono", hidden: true });
    const open = make("button", { type: "button", class: "quiet", "aria-label": `Show the keys of ${id}` }, "Show");
    open.addEventListener("click", () => {
      keys.hidden = !keys.hidden;
      keys.replaceChildren();
      say(open, keys.hidden ? "Show" : "Hide");
      mark(open, "aria-label", `${open.textContent} the keys of ${id}`);
      if (!keys.hidden) this.#showKeys(id, keys);
    });
    const row = make("tr", { role: "row" },
      make("th", { role: "rowheader", scope: "row", class: "mono" }, id),
      make("td", { role: "cell" }, open, keys),
      make("td", { role: "cell", class: "num" }, left));
    const made = { row, left, keys };
    this.#rows.set(id, made);
    return made;
  }

  async #showKeys(id, box) {
    const made = make("div");
    try {
      const { keys, ...rest } = await askJSON(`_/leases/${id}?limit=${MOST}`, isLease);
      const links = keys.map((told) => toBinary(field(told, "key"))).map((key) =>
        make("div", {}, make("a", { href: this.#address("", key) }, readable(key))));
      made.append(...links, !links.length ? "no keys" : field(rest, "next") === null ? "" : "and more");
    } catch (error) {
      if (!(error instanceof Problem)) throw error;
      made.append(capital(error.message) + ".");
    }
    put(box, made);
  }
}
