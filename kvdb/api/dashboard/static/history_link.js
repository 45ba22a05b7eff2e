// Offers the history of the key whose whole name was typed, since the tree lacks deleted keys.

import { askJSON, Problem } from "./api.js";
import { percent, readable } from "./bytes.js";
import { byId, make, say } from "./dom.js";
import { known, mayRead } from "./rights.js";
import { readPath } from "./stale.js";

const TYPING_MS = 250; // the pause in typing after which the member is asked

const isPage = (told) => Array.isArray(told.changes);

let asking = null;

/** Show a link to `href` if `key` has a history, in place of any earlier one. */
export async function offerHistory(key, href, isTyping = false) {
  asking?.abort();
  const { signal } = (asking = new AbortController());
  if (isTyping) await new Promise((resolve) => setTimeout(resolve, TYPING_MS));
  await known();
  let isOffered;
  try {
    const path = readPath(`_/history?key=${percent(key)}&limit=1&keys_only=true`);
    // Without the right, each pause in typing would be a denied request in the audit log.
    isOffered = key !== "" && mayRead(key) && (await askJSON(path, isPage, { signal, quiet: true })).changes.length > 0;
  } catch (error) {
    if (!signal.aborted && !(error instanceof Problem)) throw error;
    isOffered = !error.lasting; // the key may well have a history
  }
  if (signal.aborted) return;
  // The link stays the same element, because replacing it under the mouse would lose a click.
  const link = byId("history-link").firstElementChild ?? byId("history-link").appendChild(make("a"));
  link.href = href;
  say(link, isOffered ? `Show the history of ${readable(key)}` : "");
  byId("history-link").hidden = !isOffered;
}
