// Reads and writes the record of one key.
//
// A record has the key's `octets`, `revision` and `lease`, and the `secondsLeft` of that lease.
//
// Rule: every write is conditional, and has an idempotency key.

import { ask, askBytes, newToken, Problem, revisionOf } from "./api.js";
import { percent, readable } from "./bytes.js";
import { announce } from "./dom.js";
import { readPath } from "./stale.js";

/** The record of a key that does not exist. */
export const ABSENT = { octets: new Uint8Array(), revision: null, lease: null, secondsLeft: null };

/** Browsers remove "." and ".." from every URL, even if encoded. */
export const isAddressable = (key) => key !== "." && key !== "..";

function pathOf(key) {
  const rest = key.replace(/^\//, "");
  // Browsers and proxies resolve these segments, but some proxies refuse an encoded slash.
  // They all keep a final slash.
  const isFragile = rest.replace(/\/$/, "").split("/").some((segment) => ["", ".", ".."].includes(segment));
  const encoded = (text) => (isFragile ? percent(text) : text.split("/").map(percent).join("/"));
  return rest === key || rest === "." || rest === ".." ? "_/key/" + encoded(key) : "_/kv/" + encoded(rest);
}

const recordOf = (octets, headers) => ({
  octets,
  revision: revisionOf(headers.get("etag")),
  lease: headers.get("x-kvdb-lease"),
  secondsLeft: headers.get("x-kvdb-seconds-left"),
});

/** The record of `key`.  The value is not transferred again if it is still that of the record `known`. */
export async function readRecord(key, { signal, known = ABSENT } = {}) {
  const path = readPath(pathOf(key));
  if (known.revision !== null) {
    try {
      const record = recordOf(known.octets, (await ask(path, { method: "HEAD", signal })).headers);
      if (record.revision === known.revision) return record;
    } catch (error) {
      if (!error.status) throw error; // otherwise the response to GET has the reason
    }
  }
  try {
    const { octets, headers } = await askBytes(path, { signal });
    return recordOf(octets, headers);
  } catch (error) {
    if (error.status === 404 && error.own && isAddressable(key)) return ABSENT;
    throw error;
  }
}

/**
 * Put `octets`, or delete the key if that is null, provided that the key is at `revision`, which is
 * null for a key that does not exist.  Returns the new record.
 */
export async function writeRecord({ key, octets, revision, query, token }) {
  const condition = revision === null ? { "If-None-Match": "*" } : { "If-Match": `"${revision}"` };
  const { headers } = await ask(pathOf(key) + query,
    { method: octets === null ? "DELETE" : "PUT", body: octets, expect: 204, headers: { ...condition, "Idempotency-Key": token } });
  return octets === null ? ABSENT : recordOf(octets, headers);
}

/** Write the record of a deleted key again, unless the key exists, and announce the outcome. */
export async function undoDeletion(key, record, token = newToken()) {
  const { octets, lease } = record;
  try {
    await writeRecord({ key, octets, revision: null, query: lease === null ? "" : `?lease=${percent(lease)}`, token });
    announce(`Restored ${readable(key)}, ${lease === null ? "without a" : "with its"} lease.`);
  } catch (error) {
    if (!(error instanceof Problem)) throw error;
    if (error.status === 412) announce(`${readable(key)} was not restored: it was written again meanwhile.`);
    else if (error.status === 404 && error.own && lease !== null) announce(`${readable(key)} was not restored: its lease has ended. Its value is in its history.`);
    else {
      announce(`${readable(key)} was ${error.unknown ? "possibly not" : "not"} restored: ${error.message}.`,
        () => undoDeletion(key, record, error.unknown ? token : newToken()));
    }
  }
}
