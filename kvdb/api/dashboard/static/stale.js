// Whether the page reads the member's own data, because the member has no majority.
//
// Rule: while it does, a notice says so, and nothing can be changed.

import { byId, say } from "./dom.js";

const ELECTION_MS = 5000; // an election that takes longer is treated like the loss of the majority

let stale = false;
let leaderlessSince = null;
const listeners = [];

export const isStale = () => stale;

/** Call `listener` when the majority was lost or is back. */
export const onStale = (listener) => listeners.push(listener);

/** The address of a read, which needs no majority while there is none. */
export const readPath = (path) => (stale ? `${path}${path.includes("?") ? "&" : "?"}consistency=stale` : path);

/** Why no key can be changed now; null if keys can be. */
export const whyReadOnly = () => (stale ? "Keys cannot be changed until this member reaches a majority." : null);

/** Follow the view of the cluster, `seen`, that the member's latest status gives. */
export function followMajority(seen) {
  leaderlessSince = seen.leader === null ? leaderlessSince ?? performance.now() : null;
  // A member that hears a leader can read through it, even if it reaches few other members.
  const isLost = leaderlessSince !== null
    && (stale || seen.reached < seen.quorum || performance.now() - leaderlessSince >= ELECTION_MS);
  if (isLost === stale) return;
  stale = isLost;
  byId("stale").hidden = !stale;
  say(byId("stale-member"), `member ${seen.self}`);
  for (const listener of listeners) listener();
}
