// The dashboard: polls the member that serves the page, and updates the views.

import { askJSON, askText, hasCredentials, isId, onCredentials, POLL_TIMEOUT_MS, prepareLogin, Problem } from "./api.js";
import { prepareBackup } from "./backup.js";
import { Charts } from "./charts.js";
import { clusterRevision, picture, verdict } from "./cluster_view.js";
import { showContinuousBackup } from "./continuous_backup.js";
import { cancelQuestion, prepareDialogs, prepareMenu } from "./dialogs.js";
import { byId, make, mark, put, say } from "./dom.js";
import { alarmChanges, changes, tell } from "./events.js";
import { bytes, capital, clock, count, duration } from "./format.js";
import { address, Keys } from "./keys.js";
import { Members } from "./members.js";
import { parse, total } from "./metrics.js";
import { followMajority, isStale } from "./stale.js";
import { prepareTheme } from "./theme.js";
import { Top } from "./top.js";
import { Ring } from "./topology.js";

const POLL_MS = 1000;
const HIDDEN_POLL_MS = 10000; // while the page is hidden
const LATE_POLL_MS = 1000; // a slower poll gives no rates, as the time of its counters is unknown
const METRICS_EVERY = 2; // polls
const METRICS_AGAIN_MS = 30000; // retry interval after a 4xx response

prepareTheme();
prepareDialogs();
prepareLogin(() => keys.detail.close());
prepareMenu(byId("manage"));
prepareBackup();

const ring = new Ring(byId("ring"));
const members = new Members(() => poll.now());
const charts = new Charts(askHour);
const keys = new Keys();
const top = new Top(address);

let shown = null; // the last status and its view
let living = []; // the other members that were last seen connected
let failingSince = null;
let failing = null; // the last problem

// Polling.

const isStatus = (told) => isId(told.id) && Array.isArray(told.members)
  && told.members.every((member) => isId(member?.id));

const poll = {
  timer: 0,
  running: false,
  round: 0,
  metricsAfter: 0,
  wasLate: false, // whether a poll has failed or was slow since the last sample of the charts
  noMetrics: "", // why there are no metrics

  async now() {
    clearTimeout(this.timer);
    if (this.running) return;
    this.running = true;
    let wait = 0;
    try {
      const wantsMetrics = this.round++ % METRICS_EVERY === 0;
      const began = performance.now();
      const metrics = wantsMetrics ? this.metrics() : null;
      const status = await askJSON("_/status", isStatus, { timeout: POLL_TIMEOUT_MS });
      show(status);
      const reading = await metrics;
      this.wasLate ||= performance.now() - began > LATE_POLL_MS;
      if (wantsMetrics) showMetrics(status, reading);
    } catch (error) {
      if (!(error instanceof Problem)) throw error;
      wait = error.waitMs;
      this.wasLate ||= !error.refused;
      showFailure(error);
    } finally {
      this.running = false;
      this.timer = setTimeout(() => this.now(), Math.max(wait, document.hidden ? HIDDEN_POLL_MS : POLL_MS));
    }
  },

  async metrics() {
    if (performance.now() < this.metricsAfter) return null;
    try {
      return parse(await askText("metrics", { timeout: POLL_TIMEOUT_MS, quiet: true }));
    } catch (error) {
      if (!(error instanceof Problem)) throw error;
      this.noMetrics = error.refused ? "no permission to read this member's metrics" : "this member's metrics are not available";
      if (error.status >= 400 && error.status < 500) this.metricsAfter = performance.now() + METRICS_AGAIN_MS;
      return null;
    }
  },
};

/** The member's rates of the last hour, or null.  A proxy may refuse `metrics` and pass these, or the reverse. */
async function askHour() {
  try {
    return await askJSON("_/rates", (told) => Array.isArray(told.age), { timeout: POLL_TIMEOUT_MS, quiet: true });
  } catch (error) {
    if (!(error instanceof Problem)) throw error;
    return null;
  }
}

// The cluster.

function show(status) {
  const seen = picture(status, shown?.seen);
  if (failingSince !== null && !failing.refused) {
    tell("good", `Member ${status.id} responds again`);
    keys.resume();
  }
  byId("others").hidden = true;
  failingSince = failing = null;
  if (shown === null) {
    tell("plain", `Connected to member ${status.id}: ${seen.leader === null ? "no leader" : `member ${seen.leader} leads`} in term ${seen.term}`);
  } else {
    for (const [kind, text] of [...changes(shown.seen, seen), ...alarmChanges(shown.status.alarms ?? [], status.alarms ?? [])]) tell(kind, text);
  }
  shown = { status, seen };
  const up = seen.members.filter((member) => member.state === "up" && member.page);
  // A member that stops loses its links first, one after the other.
  if (!members.isOut && (up.length || seen.members.length === 1)) living = up;
  showOthers(byId("top-others"), "Clients may be using another member: see Top on", "#/top");
  const [state, headline, subline] = verdict(status, seen);
  showHealth(state, headline, subline);
  followMajority(seen);
  showPulse(isStale() ? "stale" : "good", `Live from member ${status.id}`);
  showAlarms(status);
  showContinuousBackup(status.backup);
  facts.show(status, seen);
  ring.show(seen, status.commit_index);
  members.show(seen);
  mark(byId("main"), "data-old", null);
  keys.showOutage(null);
  keys.search.follow(status.revision);
  document.title = (state === "good" ? "" : "● ") + `kvdb ${status.id}: ${headline}`;
  say(byId("foot-text"), `kvdb ${status.version} · cluster ${status.cluster_id} · served by member ${status.id}`);
}

function showFailure(problem) {
  const who = shown ? `Member ${shown.status.id}` : "This member";
  const asksToWait = problem.status === 429;
  const isOut = members.isOut && problem.status === 0;
  const text = isOut ? `${who} was removed` : problem.status === 0 ? `${who} does not respond`
    : asksToWait ? `${who} refuses requests for now` : `${who} responds with an error`;
  if (failing === null || failing.refused) {
    failingSince = new Date();
    if (!problem.refused) tell(isOut ? "warn" : "bad", text);
    if (!problem.refused) showOthers(byId("others"), "Open the dashboard of");
    if (!problem.refused) keys.detail.refresh(); // the watch of a member that hangs stays open, and silent
  }
  if (failing === null) charts.addGap(Date.now() / 1000);
  failing = problem;
  if (problem.refused) {
    showHealth("wait", "Sign in to see the cluster", hasCredentials() ? capital(problem.message) + "." : "");
    showPulse("wait", "Not signed in");
    document.title = "kvdb: sign in";
  } else if (isOut) {
    showHealth("wait", text, "Its process has ended. The data below is outdated; use the dashboard of another member.");
    showPulse("wait", "Removed");
    document.title = `kvdb: ${text}`;
  } else {
    const hint = problem.hint ? ` ${problem.hint}` : "";
    showHealth(asksToWait ? "wait" : "bad", text,
      `Since ${clock(failingSince)}: ${problem.message}.${hint}`
      + (shown ? " The data below is outdated; other members may be healthy." : ""));
    showPulse(asksToWait ? "wait" : "bad", problem.status === 0 ? "No response" : asksToWait ? "Waiting" : "Error");
    document.title = `● kvdb: ${problem.status === 0 ? "no response" : problem.message}`;
  }
  mark(byId("main"), "data-old", shown ? "yes" : null);
  keys.showOutage(problem.refused ? null : byId("pulse-text").textContent);
}

/** Fill `box` with links to a view in the dashboards that may respond. */
function showOthers(box, words, view = "") {
  const links = living.map((member) =>
    make("a", { href: new URL("/_/ui/" + view, member.page).href, rel: "noreferrer" }, `member ${member.id}`));
  put(box, make("span", {}, `${words} `, ...links.flatMap((link, at) => (at ? [" or ", link] : [link])), "."));
  box.hidden = !links.length;
}

function showHealth(state, headline, subline) {
  mark(byId("health"), "data-state", state);
  say(byId("headline"), headline);
  say(byId("subline"), subline);
}

function showPulse(state, text) {
  mark(byId("pulse"), "data-state", state);
  say(byId("pulse-text"), text);
}

let alarmsShown = "";

/** A member catches up by building a second store, which may not fit on its disk. */
function snapshotRoomNotes({ id, members = [], free_bytes: free, store_bytes: needed }) {
  if (members.length < 2 || !Number.isFinite(free) || !(free < needed)) return [];
  // While a snapshot arrives, the second store already takes a part of the free space.
  if (members.some((one) => one.id === id && Number.isFinite(one.snapshot_bytes))) return [];
  // Without figures, which would change with each poll and be announced again.
  return [["warning", "this member could not catch up after an absence, because a snapshot needs as much"
    + " free space as its store takes. Enlarge its disk"]];
}

function showAlarms(status) {
  const alarms = (status.alarms ?? []).map((text) => ["alarm", text]);
  const warnings = (status.warnings ?? []).map((text) => ["warning", text]);
  const all = [...alarms, ...warnings, ...snapshotRoomNotes(status)];
  const text = JSON.stringify(all);
  if (text === alarmsShown) return;
  alarmsShown = text;
  byId("alarms").replaceChildren(...all.map(([kind, words]) =>
    make("li", { "data-kind": kind }, make("strong", {}, capital(kind)), make("span", {}, capital(words) + "."))));
  byId("alarms").hidden = all.length === 0;
}

const facts = {
  outputs: new Map(),
  more: {},

  show(status, seen) {
    const told = [
      ["Voters", `${seen.reached} of ${seen.voters}`],
      ["Leader", seen.leader === null ? "none" : `member ${seen.leader}`],
      ["Store", bytes(status.store_bytes)],
      ...Object.entries(this.more),
      ["Revision", count(status.revision)],
      ["Log", bytes(status.log_bytes)],
      ["Term", count(status.term)],
      ["Committed", count(status.commit_index)],
      ["Applied", count(status.applied_index)],
    ];
    for (const [at, [name, value]] of told.entries()) {
      if (!this.outputs.has(name)) {
        const output = make("dd", {});
        byId("facts").insertBefore(make("div", {}, make("dt", {}, name), output), byId("facts").children[at] ?? null);
        this.outputs.set(name, output);
      }
      say(this.outputs.get(name), value);
    }
    // Remove values that are no longer reported.
    const names = new Set(told.map(([name]) => name));
    for (const [name, output] of this.outputs) {
      if (names.has(name)) continue;
      output.parentElement.remove();
      this.outputs.delete(name);
    }
  },
};

function showMetrics(status, reading) {
  charts.add(Date.now() / 1000, clusterRevision(status), reading, poll.wasLate);
  const lateness = poll.wasLate ? "this member responds too slowly for rates, except in the view of an hour" : "";
  say(byId("charts-note"), reading ? lateness : poll.noMetrics);
  poll.wasLate = false;
  facts.more = {};
  const free = total(reading, "kvdb_disk_free_bytes");
  const expires = reading?.get("kvdb_tls_certificate_expiry_timestamp_seconds") ?? [];
  if (free !== null) facts.more["Disk free"] = `${bytes(free)} of ${bytes(total(reading, "kvdb_disk_size_bytes"))}`;
  if (expires.length) {
    const left = Math.min(...expires.map((one) => one.value)) - Date.now() / 1000;
    facts.more.Certificate = left > 0 ? `valid for ${duration(left)}` : "expired";
  }
  const pending = total(reading, "kvdb_server_proposals_pending");
  const connections = total(reading, "kvdb_http_connections");
  if (connections !== null) facts.more.Connections = count(connections);
  const watches = total(reading, "kvdb_watches");
  if (watches !== null) facts.more.Watches = count(watches);
  if (pending !== null) facts.more.Pending = count(pending);
  facts.show(status, shown.seen);
}

// Views.

function route() {
  cancelQuestion();
  const [path, query = ""] = location.hash.slice(1).split("?");
  const view = path === "/keys" ? "keys" : path === "/top" ? "top" : "cluster";
  for (const name of ["cluster", "keys", "top"]) {
    byId(`view-${name}`).hidden = name !== view;
    mark(byId(`nav-${name}`), "aria-current", name === view ? "page" : null);
  }
  if (view === "keys") keys.enter(query);
  else keys.leave();
  if (view === "top") top.enter();
  else top.leave();
}

// The link "Skip to the content" must not change the view.
document.querySelector(".skip").addEventListener("click", (event) => {
  event.preventDefault();
  byId("main").focus();
});
addEventListener("hashchange", route);
document.addEventListener("visibilitychange", () => {
  if (!document.hidden) poll.now();
});
onCredentials(() => {
  poll.metricsAfter = 0;
  poll.now();
  charts.loadHour();
});
charts.loadHour();
route();
poll.now();
