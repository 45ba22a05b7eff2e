// The user of this page and its rights, by which the page offers actions; the server checks
// every request nevertheless.

import { askJSON, nameUser, onCredentials, POLL_TIMEOUT_MS, Problem } from "./api.js";
import { field, readable, toBinary } from "./bytes.js";
import { byId, make } from "./dom.js";
import { list } from "./format.js";
import { onStale, whyReadOnly } from "./stale.js";

const POLL_MS = 60000; // roles can change
const MAX_NAMED = 8; // prefixes in a sentence

const isIdentity = (told) => Array.isArray(told.read) && Array.isArray(told.write);

let me = null; // null while unknown: then everything is offered
const listeners = [];

/** Call `listener` when the rights have changed, or the majority that writes need was lost or is back. */
export function onRights(listener) {
  listeners.push(listener);
  onStale(listener);
}

/** A prefix, a key, or a range: `kind`, and its bounds as binary strings. */
function grantOf(told) {
  const kind = ["prefix", "key", "start"].find((name) => field(told, name) !== null);
  const end = field(told, "end");
  return { kind, low: toBinary(field(told, kind)), high: end === null ? null : toBinary(end) };
}

const covers = ({ kind, low, high }, key) => kind === "prefix" ? key.startsWith(low)
  : kind === "key" ? key === low : key >= low && (high === null || key < high);

const isAll = ({ kind, low }) => kind === "prefix" && low === "";

export const mayRead = (key) => me === null || me.read.some((grant) => covers(grant, key));

export const mayWrite = (key) => me === null || me.write.some((grant) => covers(grant, key));

/** The prefixes and keys that can be read; null if that is everything, or unknown. */
export const readableGrants = () => (me === null || me.read.some(isAll) ? null : me.read);

/**
 * The `prefixes` through which the user can list keys below `prefix`, none within another; `isPart` is
 * whether they leave some out.  Without any, that is `prefix` itself, whose refusal gives the reason.
 */
export function listablePrefixes(prefix) {
  const granted = [...new Set((readableGrants() ?? []).filter(({ kind }) => kind === "prefix").map(({ low }) => low))];
  const below = granted.filter((low) => low.startsWith(prefix) && !granted.some((other) => other !== low && low.startsWith(other)));
  const isPart = below.length > 0 && !below.includes(prefix);
  return { prefixes: isPart ? below.sort() : [prefix], isPart };
}

/** Why the user may not do something; null if it may.  `right` is admin, metrics or write. */
export function whyNot(right) {
  if (me === null || (right === "write" ? me.write.length : me[right])) return right === "write" ? whyReadOnly() : null;
  return me.user === null ? `Sign in as a user with the right "${right}".`
    : `User ${me.user} has no role with "${right}".`;
}

export function whyNotWrite(key) {
  if (mayWrite(key)) return whyReadOnly();
  if (me.user === null) return "Sign in to change this key.";
  return `User ${me.user} may ${mayRead(key) ? "read this key, but not change it" : "neither read nor change this key"}.`;
}

const words = (grant) => isAll(grant) ? "all keys" : grant.kind === "start"
  ? `${readable(grant.low)} to ${grant.high === null ? "the end" : readable(grant.high)}`
  : readable(grant.low) + (grant.kind === "prefix" ? "…" : "");

function wordsOf(grants) {
  const named = grants.slice(0, MAX_NAMED).map(words);
  if (grants.length > MAX_NAMED) named.push(`${grants.length - MAX_NAMED} more`);
  return named.length ? list(named) : "nothing";
}

/**
 * One sentence on the rights to keys; empty if they are not restricted.  `linked` makes an
 * element for a prefix that can be read.
 */
export function summary(linked) {
  if (me === null || (me.read.some(isAll) && me.write.some(isAll))) return [];
  const who = me.user === null ? "Without signing in, you" : `User ${me.user}`;
  const [first, rest] = [`${who} may read `, `, and write ${wordsOf(me.write)}.`];
  const prefixes = me.read.filter((grant) => grant.kind === "prefix" && !isAll(grant));
  if (prefixes.length < me.read.length || prefixes.length > MAX_NAMED) return [first + wordsOf(me.read) + rest];
  const named = prefixes.flatMap((grant, at) =>
    [at === 0 ? "" : at === prefixes.length - 1 ? " and " : ", ", linked(words(grant), grant.low)]);
  return [first, ...(named.length ? named : ["nothing"]), rest];
}

function show() {
  nameUser(me?.user ?? null);
  const rows = me === null ? [] : [
    ["Reads", wordsOf(me.read)],
    ["Writes", wordsOf(me.write)],
    ["Changes the cluster", me.admin ? "yes" : "no"],
    ["Reads metrics", me.metrics ? "yes" : "no"],
  ];
  byId("login-rights").hidden = !rows.length || me.user === null;
  byId("login-rights").replaceChildren(...rows.map(([name, value]) =>
    make("div", {}, make("dt", {}, name), make("dd", {}, value))));
}

let last = "";

async function learn() {
  try {
    const told = await askJSON("_/whoami", isIdentity, { quiet: true, timeout: POLL_TIMEOUT_MS });
    const text = JSON.stringify(told);
    if (text === last) return;
    last = text;
    me = { user: told.user ?? null, admin: told.admin, metrics: told.metrics, read: told.read.map(grantOf), write: told.write.map(grantOf) };
  } catch (error) {
    if (!(error instanceof Problem)) throw error;
    if (!error.own) return; // not reachable, or refused by a proxy
    [me, last] = [null, ""];
  }
  show();
  for (const listener of listeners) listener();
}

let learning = learn();

/** Resolves when the rights are known, or cannot be. */
export const known = () => learning;

onCredentials(() => {
  learning = learn();
});
setInterval(() => {
  if (!document.hidden) learn();
}, POLL_MS);
