// The view of the cluster: computes what the page shows from a member's status.
//
// Pure functions of the JSON of /_/status.

import { list, plural } from "./format.js";

/**
 * The greatest age in seconds of a current report.  Members send one each second, and the
 * server forgets it after five.
 */
export const FRESH_SECONDS = 4;

const number = (value) => (typeof value === "number" ? value : null);
const fresh = (member) => number(member.age_seconds) !== null && member.age_seconds <= FRESH_SECONDS;

/** `reported`: whether the member has sent a report since it was last connected. */
function stateOf(member, self, reported, before) {
  const hasRun = member.started !== false || before?.members.some((one) => one.id === member.id && one.state !== "waiting");
  if (member.id === self) return "self";
  if (member.connected === false) return hasRun ? "down" : "waiting";
  return reported && !fresh(member) ? "silent" : "up";
}

/** The URL that another member reported, if it is safe as a link. */
function safeAddress(text) {
  try {
    const parsed = new URL(text);
    return ["http:", "https:"].includes(parsed.protocol) ? parsed : null;
  } catch {
    return null;
  }
}

/** The state of the link between two members, from the reports of both. */
function linkBetween(a, b, self, states) {
  if ([a, b].some((member) => states.get(member.id) === "waiting")) return "unknown";
  const said = [];
  for (const [from, to] of [[a, b], [b, a]]) {
    if (from.id === self) {
      if (typeof to.connected === "boolean") said.push(to.connected);
    } else if (Array.isArray(from.links) && fresh(from)) {
      said.push(from.links.includes(to.id));
    }
  }
  if (!said.length) return "unknown";
  // A silent member counts as disconnected, even if its sockets are open.
  if ([a, b].some((member) => states.get(member.id) === "silent")) return "down";
  return said.every(Boolean) ? "up" : "down";
}

/** `before` is the view of the previous status, or null. */
export function picture(status, before = null) {
  const raw = Array.isArray(status.members) ? status.members : [];
  const self = status.id;
  const reported = new Set(raw.filter((member) => member.connected !== false
    && (number(member.age_seconds) !== null || before?.reported.has(member.id))).map((member) => member.id));
  const states = new Map(raw.map((member) => [member.id, stateOf(member, self, reported.has(member.id), before)]));
  const known = raw.flatMap((m) => [number(m.match_index), number(m.last_index)]).filter((value) => value !== null);
  const last = Math.max(status.commit_index ?? 0, status.applied_index ?? 0, ...known, 0);
  const members = raw.map((member) => {
    const own = member.id === self;
    // As known to the leader, otherwise as reported by the member.
    const match = number(member.match_index) ?? number(member.last_index);
    const applied = own ? status.applied_index : number(member.applied_index);
    const leads = member.id === status.leader;
    return {
      id: member.id,
      url: String(member.url ?? ""),
      own,
      leads,
      role: member.replica === true ? "replica" : own ? status.role : leads ? "leader" : member.role === "unknown" ? "voter" : member.role,
      voter: member.role !== "learner",
      replica: member.replica === true,
      priority: number(member.leader_priority) ?? 0,
      state: states.get(member.id),
      age: number(member.age_seconds),
      conditions: ((own ? status.conditions : member.conditions) ?? []).map(String),
      term: own ? status.term : number(member.term),
      match,
      applied,
      lag: number(member.lag) ?? (leads ? 0 : null),
      page: member.client_url ? safeAddress(member.client_url) : null,
      version: own ? status.version : member.version ?? null,
      storeBytes: own ? status.store_bytes : number(member.store_bytes),
      snapshotBytes: number(member.snapshot_bytes),
    };
  });
  const links = [];
  raw.forEach((a, at) => raw.slice(at + 1).forEach((b) =>
    links.push({ a: a.id, b: b.id, state: linkBetween(a, b, self, states) })));
  const voters = members.filter((member) => member.voter);
  return {
    self,
    reported,
    freeId: status.free_member_id,
    leader: status.leader ?? null,
    // The last known leader and its term: tells an election from a reconnection.
    led: status.leader == null ? before?.led ?? null : `${status.leader} in ${status.term}`,
    term: status.term,
    last,
    members,
    links,
    voters: voters.length,
    quorum: Math.floor(voters.length / 2) + 1,
    reached: voters.filter((member) => member.state === "self" || member.state === "up").length,
  };
}

/** A short text for the state of a member. */
export function stateWords(member) {
  switch (member.state) {
    case "self": return "this member";
    case "waiting": return "waiting to start";
    case "up": return "connected";
    case "silent": return member.age === null ? "not responding" : `not responding for ${Math.round(member.age)} s`;
    default: return "disconnected";
  }
}

const who = (members) =>
  (members.length === 1 ? "Member " : "Members ") + list(members.map((member) => member.id));

/** How many more voters may fail without losing the quorum. */
export const spare = (seen) => Math.max(0, seen.reached - seen.quorum);

/** How many failures the cluster tolerates without the member `id`, in words. */
export function afterRemoval(seen, id) {
  const voters = seen.members.filter((member) => member.voter && member.id !== id);
  const away = voters.filter((member) => member.state !== "self" && member.state !== "up");
  const left = voters.length - away.length - Math.floor(voters.length / 2) - 1;
  const [remain, some] = [`${plural(voters.length, "voter")} will remain`, left === 1 ? "one" : left];
  if (!away.length) return `${remain}, ${left === 0 ? "and none of them may fail" : `of which ${some} may fail`}.`;
  const effect = left < 0 ? "so the rest would be no majority. Start or remove what is missing first"
    : left === 0 ? "and no other may fail" : `and ${some} more may fail`;
  return `${remain}. ${who(away)} cannot be reached, ${effect}.`;
}

/** The conditions in which a member's revision lags, and then grows by writes of the past. */
const LAGGING = ["replaying", "catching-up", "no-leader", "behind"];

/** The cluster's revision; null if the member with this status may not have reached it. */
export function clusterRevision({ revision, conditions = [], members = [], leader }) {
  // A member that was frozen or cut off for a few seconds has no condition, but the reports give it away.
  const lags = conditions.some((name) => LAGGING.includes(name))
    || members.some((member) => member.revision > revision || (member.id === leader && !fresh(member)));
  return lags ? null : revision;
}

/** The health of the cluster: a state (good, warn, bad), a headline and an explanation. */
export function verdict(status, seen) {
  // The cluster does not depend on replicas, so they never make it unhealthy.
  const needed = seen.members.filter((m) => !m.replica);
  const away = needed.filter((m) => m.state === "down" || m.state === "silent");
  const waiting = needed.filter((m) => m.state === "waiting");
  const learners = seen.members.filter((m) => m.role === "learner");
  const bears = spare(seen) === 0 ? "The cluster tolerates no further failures."
    : `The cluster tolerates the failure of ${spare(seen) === 1 ? "one voter" : plural(spare(seen), "voter")}.`;
  if (seen.reached < seen.quorum) {
    return ["bad", "No majority of voters can be reached",
      `${seen.reached} of ${plural(seen.voters, "voter")} can be reached from this member, and ${seen.quorum} are required.`
      + " Writes and linearizable reads wait. Start the missing members or repair the network."
      + " If their data is lost for good, run kvdbctl apply --recover."];
  }
  if (seen.leader === null) {
    return ["bad", "No leader is known",
      `Member ${seen.self} is ${status.role === "candidate" ? "a candidate" : "waiting for an election"} in term ${seen.term}.`
      + " Writes and linearizable reads wait until a leader is elected."];
  }
  const leads = `Member ${seen.leader} leads.`;
  const voter = away.some((member) => member.voter);
  if (away.length && !voter) {
    return ["warn", `${who(away)} ${away.length === 1 ? "is" : "are"} joining, but not connected`,
      `The cluster does not depend on learners. ${leads} ${bears}`];
  }
  if (away.length) {
    return ["warn", `${who(away)} cannot be reached`,
      `The other ${seen.reached} of ${seen.voters} voters are a majority: reads and writes continue. ${leads} ${bears}`];
  }
  if (status.alarms?.length) return ["bad", "There are active alarms", `${leads} ${bears}`];
  // A learner is still catching up by definition, which is shown below.
  const degraded = seen.members.filter((member) => member.voter && member.conditions.length);
  if (degraded.length) {
    const details = degraded.map((member) => `Member ${member.id}: ${member.conditions.join(", ")}.`);
    return ["warn", `${who(degraded)} ${degraded.length === 1 ? "is" : "are"} not healthy`, `${details.join(" ")} ${leads}`];
  }
  if (waiting.length) {
    return ["warn", `${who(waiting)} ${waiting.length === 1 ? "is" : "are"} waiting to start`,
      `Reads and writes continue. ${leads} ${bears}`];
  }
  if (learners.length) {
    return ["good", `${who(learners)} ${learners.length === 1 ? "is" : "are"} joining`,
      `Promoted to ${learners.length === 1 ? "a voter" : "voters"} once caught up. ${leads} ${bears}`];
  }
  const absent = seen.members.filter((m) => m.replica && m.state !== "self" && m.state !== "up");
  if (absent.length) {
    const replicas = (absent.length === 1 ? "replica " : "replicas ") + list(absent.map((member) => member.id));
    return ["good", `All voters are connected, but not ${replicas}`,
      `The cluster does not depend on replicas. ${leads} ${bears}`];
  }
  return ["good", seen.members.length === 1 ? "The only member is healthy" : `All ${seen.members.length} members are connected`,
    `${leads} ${bears}`];
}

const CLIENT_PORT = 12380;

/** One word for a shell, whatever the text. */
const quoted = (text) => (/^[\w=:/.,-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

/** The command that first starts `member`, one of `members`: a learner joins, a voter is a founder. */
export function startCommand(member, members) {
  const cluster = members.filter((one) => one.voter || !member.voter).map((one) => `${one.id}=${one.url}`).join(",");
  // The port after its peer port, as in the manual: so members can share a machine.
  const peerPort = Number(safeAddress(member.url)?.port);
  const port = peerPort > 0 && peerPort < 65535 ? peerPort + 1 : CLIENT_PORT;
  return `kvdb --id ${member.id} --port ${port}${member.voter ? "" : " --join"} \\\n  --cluster ${quoted(cluster)}`;
}
