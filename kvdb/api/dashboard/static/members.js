// The table of members, and changes of the membership and leadership.

import { ask, askJSON, isId, newToken, Problem } from "./api.js";
import { afterRemoval, startCommand, stateWords } from "./cluster_view.js";
import { confirm } from "./dialogs.js";
import { announce, byId, make, mark, offer, say } from "./dom.js";
import { bytes, count } from "./format.js";
import { onRights, whyNot } from "./rights.js";

const MANY_ENTRIES = 100; // a smaller lag is normal

const cell = (label, ...children) =>
  make("td", { role: "cell", "data-label": label }, ...children);

/** A command, with a button that copies it. */
function copyable(command) {
  const text = make("pre", { class: "mono command", tabindex: 0 }, command);
  const button = make("button", { type: "button", class: "quiet" }, "Copy");
  button.addEventListener("click", () => {
    // navigator.clipboard is missing in pages that come over plain HTTP.
    getSelection().selectAllChildren(text);
    say(button, document.execCommand("copy") ? "Copied" : "Selected");
  });
  button.addEventListener("blur", () => say(button, "Copy"));
  return make("div", { class: "copyable" }, text, button);
}

const howToStart = (member) => `Start member ${member.id} on its machine, `
  + (member.voter ? "with the --cluster that founded the cluster" : "with an empty data directory")
  + ". Add the options that the others have, such as those for TLS.";

const usesTLS = (url) => /^https:/i.test(url);

/** Why `members` may be unable to connect to the peer URL `url`; null if one of them has its kind of URL. */
function schemeDoubt(url, members) {
  if (!/^(https?|tcp):/i.test(url) || members.some((member) => usesTLS(member.url) === usesTLS(url))) return null;
  return usesTLS(url) ? "this URL has https://, but no other member uses TLS" : "this URL lacks https://, but all other members use TLS";
}

class Row {
  constructor(id, table) {
    this.name = make("strong", { class: "id" }, `${id}`);
    this.own = make("span", { class: "tag" }, "this");
    this.url = make("span", { class: "mono muted url" });
    this.page = make("a", { target: "_blank", rel: "noopener noreferrer" }, "open dashboard");
    this.role = make("span", { class: "badge" });
    this.state = make("span", { class: "state" });
    this.size = make("span", { class: "muted size" });
    this.term = make("span", {});
    this.matched = make("span", { class: "matched" });
    this.applied = make("span", { class: "applied" });
    this.bar = make("div", { class: "bar", role: "meter", "aria-valuemin": 0, "aria-label": `Log of member ${id}` }, this.matched, this.applied);
    this.log = make("span", { class: "muted small" });
    this.lag = make("span", {});
    this.lead = make("button", { type: "button", class: "quiet small" }, "Make leader");
    this.remove = make("button", { type: "button", class: "quiet small danger" }, "Remove");
    this.lead.setAttribute("aria-label", `Make leader: member ${id}`);
    this.remove.setAttribute("aria-label", `Remove member ${id}`);
    this.lead.addEventListener("click", () => table.handOver(id));
    this.remove.addEventListener("click", () => table.remove(id));
    this.row = make("tr", { role: "row", "data-id": id },
      make("th", { role: "rowheader", scope: "row" }, make("div", { class: "who" }, this.name, this.own, this.page, this.size), this.url),
      cell("Role", this.role, this.state),
      make("td", { role: "cell", "data-label": "Term", class: "num" }, this.term),
      cell("Log", this.bar, this.log),
      make("td", { role: "cell", "data-label": "Lag", class: "num" }, this.lag),
      make("td", { role: "cell", class: "row-actions" }, this.lead, this.remove));
  }

  show(member, seen) {
    mark(this.row, "data-state", member.state);
    mark(this.row, "data-role", member.role);
    this.own.hidden = !member.own;
    say(this.url, member.url);
    this.page.hidden = member.own || !member.page;
    if (member.page) mark(this.page, "href", new URL("/_/ui/", member.page).href);
    mark(this.page, "aria-label", `Open dashboard of member ${member.id} in a new tab`);
    say(this.role, member.role);
    const priority = member.priority ? [`priority ${member.priority}`] : [];
    say(this.state, [...(member.own ? [] : [stateWords(member)]), ...priority, ...member.conditions].join(", "));
    mark(this.state, "data-conditions", member.conditions.length ? "yes" : null);
    say(this.size, member.storeBytes === null ? "" : bytes(member.storeBytes));
    say(this.term, count(member.term));
    const part = (value) => (value === null || !seen.last ? 0 : Math.min(100, (100 * value) / seen.last));
    const held = member.match ?? member.applied;
    this.matched.style.width = part(held) + "%";
    this.applied.style.width = part(member.applied) + "%";
    this.bar.hidden = held === null;
    mark(this.bar, "aria-valuemax", seen.last);
    mark(this.bar, "aria-valuenow", held ?? 0);
    const told = [];
    if (member.snapshotBytes !== null) told.push(`receiving a snapshot: ${bytes(member.snapshotBytes)} so far`);
    else if (member.match !== null && member.match === member.applied) told.push(`${count(member.match)}, all applied`);
    else {
      if (member.match !== null) told.push(`holds ${count(member.match)}`);
      if (member.applied !== null) told.push(`applied ${count(member.applied)}`);
    }
    say(this.log, told.length ? told.join(" · ") : member.state === "waiting" ? "no log yet" : seen.leader === null ? "unknown" : "known to the leader");
    mark(this.bar, "aria-valuetext", `${told.join(", ")}, of ${count(seen.last)}`);
    say(this.lag, count(member.lag));
    mark(this.lag, "data-behind", member.lag > MANY_ENTRIES ? "yes" : null);
    this.lead.hidden = member.leads || !member.voter;
    offer(this.lead, whyUnable(seen) ?? (["down", "waiting"].includes(member.state) ? `This member is ${stateWords(member)}.` : null));
    offer(this.remove, whyUnable(seen) ?? (seen.members.length === 1 ? "It is the only member." : null));
  }
}

/** Why the cluster cannot be changed from this page; null if it can. */
const whyUnable = (seen) => whyNot("admin") ?? (seen.leader === null ? "This requires a leader." : null);

export class Members {
  #rows = new Map();
  isOut = false; // whether this page has removed the member that serves it
  #seen = null;
  #commands = ""; // those that are shown
  #refresh;

  /** `refresh` requests a new status immediately. */
  constructor(refresh) {
    this.#refresh = refresh;
    byId("add-member").addEventListener("click", () => this.add());
    byId("hand-over").addEventListener("click", () => this.handOver(null));
    onRights(() => {
      say(byId("members-why"), whyNot("admin") ?? "");
      if (this.#seen) this.show(this.#seen);
    });
  }

  show(seen) {
    this.#seen = seen;
    this.#showWaiting(seen);
    const body = byId("members");
    const ids = new Set(seen.members.map((member) => member.id));
    for (const [id, row] of this.#rows) {
      if (!ids.has(id)) {
        if (row.row.contains(document.activeElement)) byId("add-member").focus();
        row.row.remove();
        this.#rows.delete(id);
      }
    }
    seen.members.forEach((member, at) => {
      let row = this.#rows.get(member.id);
      if (!row) this.#rows.set(member.id, row = new Row(member.id, this));
      if (body.children[at] !== row.row) body.insertBefore(row.row, body.children[at] ?? null);
      row.show(member, seen);
    });
    offer(byId("hand-over"), whyUnable(seen) ?? (seen.voters < 2 ? "There is no other voter." : null));
    offer(byId("add-member"), whyUnable(seen));
  }

  #showWaiting({ members }) {
    const told = members.filter((one) => one.state === "waiting").map((one) => [howToStart(one), startCommand(one, members)]);
    if (told.join() === this.#commands) return;
    this.#commands = told.join();
    byId("waiting").replaceChildren(...told.flatMap(([words, command]) => [make("p", {}, words), copyable(command)]));
    byId("waiting").hidden = !told.length;
  }

  async handOver(id) {
    const seen = this.#seen;
    const done = await confirm({
      title: id === null ? "Hand over leadership?" : `Make member ${id} leader?`,
      words: [
        seen.leader === null ? "There is no leader now."
          : `Member ${seen.leader} pauses writes, waits until ${id === null ? "the most up-to-date voter" : `member ${id}`} has its whole log, and starts an election there.`,
        "Writes wait for some milliseconds, and none is lost. If the transfer fails, the old leader continues.",
      ],
      yes: "Hand over",
      act: () => askJSON("_/leader", (told) => isId(told.leader), { method: "POST", body: id === null ? "" : `{"id": ${id}}` }),
    });
    if (done) announce(`Member ${done.leader} is the leader.`);
    this.#refresh();
  }

  async remove(id) {
    const seen = this.#seen;
    const member = seen.members.find((one) => one.id === id);
    if (!member) return;
    const words = [
      `Member ${id} (${member.url}) is removed from the cluster. Its process ends by itself; if it is not running, at its next start.`,
      afterRemoval(seen, id),
      `The id ${id} cannot be used again: to add the machine again, use a new id and an empty data directory.`,
    ];
    if (member.leads) words.splice(1, 0, "It is the leader: another one will be elected.");
    if (member.own) words.push("It is the member that serves this page, which will stop working.");
    const token = newToken();
    const done = await confirm({
      title: `Remove member ${id}?`,
      words,
      yes: `Remove member ${id}`,
      danger: true,
      act: async () => {
        await ask(`_/members/${id}`, { method: "DELETE", expect: 204, headers: { "Idempotency-Key": token } });
      },
    });
    if (done) {
      this.isOut = member.own;
      announce(`Member ${id} was removed.`);
    }
    this.#refresh();
  }

  async add() {
    const seen = this.#seen;
    const id = make("input", { id: "add-id", inputmode: "numeric", pattern: "[0-9]+", required: true, value: seen.freeId, autocomplete: "off" });
    const peer = make("input", { id: "add-url", class: "mono", required: true, placeholder: "http://10.0.0.4:12379", autocomplete: "off", autocapitalize: "off", spellcheck: "false" });
    let [asked, token] = ["", ""];
    let questioned = null; // the URL about whose scheme the user was asked
    const done = await confirm({
      title: "Add a member",
      fields: [
        make("div", { class: "field" }, make("label", { for: "add-id" }, "Id"), id),
        make("div", { class: "field" }, make("label", { for: "add-url" }, "Peer URL, at which the other members can reach it"), peer),
      ],
      words: [
        "It joins as a learner, which does not affect the quorum, and is promoted to a voter once it has caught up.",
        "It need not be running yet. Ids of removed members cannot be used again.",
      ],
      yes: () => (/^[0-9]+$/.test(id.value) ? `Add member ${id.value}` : "Add") + (peer.value === questioned ? " anyway" : ""),
      act: async () => {
        const doubt = schemeDoubt(peer.value.trim(), seen.members);
        if (doubt !== null && peer.value !== questioned) {
          questioned = peer.value;
          throw new Problem(400, doubt, { hint: "Nothing was changed. A member that cannot connect still uses up its id." });
        }
        const body = `{"id": ${id.value.replace(/^0+(?=\d)/, "")}, "url": ${JSON.stringify(peer.value.trim())}}`;
        if (body !== asked) [asked, token] = [body, newToken()]; // another request
        return askJSON("_/members", (told) => isId(told.id), { method: "POST", body, headers: { "Idempotency-Key": token } });
      },
    });
    this.#refresh();
    if (!done) return;
    announce(`Member ${done.id} was added as a learner.`);
    const all = [...seen.members.filter((member) => member.id !== done.id), { id: done.id, url: done.url }];
    await confirm({
      title: `Start member ${done.id}`,
      words: [howToStart(done)],
      fields: [copyable(startCommand(done, all))],
      yes: "Done",
      isTold: true,
      act: () => true,
    });
  }
}
