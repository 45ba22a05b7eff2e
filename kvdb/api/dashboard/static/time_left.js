// Keeps the time that the leases of listed keys have left up to date.
//
// Rule: the time comes from the member, not from a countdown, because a lease can be renewed.

import { askJSON, Problem } from "./api.js";
import { field, percent, toBinary } from "./bytes.js";
import { readPath } from "./stale.js";

const POLL_MS = 2000;

const isPage = (told) => Array.isArray(told.keys);

/** Set `isLeased` and `left` in the records of the levels that `levels` returns, for ever; `changed` is called after each round. */
export async function followTimeLeft(levels, changed) {
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
    const leased = levels().filter((level) => [...level.records.values()].some((record) => record.isLeased !== false && !record.gone));
    for (const level of leased) await refresh(level);
    if (leased.length) changed();
  }
}

async function refresh(level) {
  const query = [`prefix=${percent(level.prefix)}`, "delimiter=%2F", `limit=${level.size}`, "keys_only=true"];
  if (level.start !== null) query.push(`start=${percent(level.start)}`);
  let keys = [];
  try {
    ({ keys } = await askJSON(readPath("_/kv?" + query.join("&")), isPage, { quiet: true }));
  } catch (error) {
    if (!(error instanceof Problem)) throw error;
  }
  const listed = new Map(keys.map((told) => [toBinary(field(told, "key")), told]));
  for (const [key, record] of level.records) {
    const told = listed.get(key);
    record.left = told?.seconds_left ?? null;
    if (told?.mod_revision === record.revision) record.isLeased = Boolean(told.lease);
  }
}
