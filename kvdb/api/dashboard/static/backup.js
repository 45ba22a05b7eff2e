// Downloads a backup of the member that serves the page.
//
// The page fetches it, because a download of the browser's own cannot have the credentials, and does
// not tell the page of a refusal or an interruption.

import { ask, Problem, REQUEST_TIMEOUT_MS } from "./api.js";
import { isBackupEncrypted } from "./continuous_backup.js";
import { announce, byId, make, offer, say } from "./dom.js";
import { onRights, whyNot } from "./rights.js";
import { isStale, onStale, readPath } from "./stale.js";

const PATH = "_/snapshot";
const TYPE = "application/vnd.kvdb.snapshot";
const TIMEOUT_MS = 3600000;

/** Have the browser save `blob` as a file. */
function save(blob, name = "") {
  const address = URL.createObjectURL(blob);
  const link = make("a", { href: address, download: name });
  document.body.append(link);
  link.click();
  link.remove();
  setTimeout(() => URL.revokeObjectURL(address), TIMEOUT_MS);
}

/** The backup and its name.  `begun` is called when it begins to arrive.  It fails once nothing arrives for REQUEST_TIMEOUT_MS. */
async function receive(begun) {
  const stalled = new AbortController();
  let timer = 0;
  const wait = () => {
    clearTimeout(timer);
    timer = setTimeout(() => stalled.abort(new Problem(0, "this member did not respond in time")), REQUEST_TIMEOUT_MS);
  };
  wait();
  try {
    const { headers, body } = await ask(readPath(PATH), { signal: stalled.signal, timeout: TIMEOUT_MS, expect: 200 });
    if (headers.get("content-type") !== TYPE) throw new Problem(0, "the response is not a backup");
    begun();
    const watched = body.pipeThrough(new TransformStream({
      transform(piece, next) {
        wait();
        next.enqueue(piece);
      },
    }));
    const blob = await new Response(watched, { headers }).blob().catch(() => Promise.reject(new Problem(0, "the backup was interrupted")));
    return [blob, /filename="([^"]+)"/.exec(headers.get("content-disposition"))?.[1]];
  } finally {
    clearTimeout(timer);
  }
}

async function download() {
  const what = isStale()
    ? "This member's own data is being downloaded. The backup may lack the latest writes."
    : "The backup is being downloaded.";
  const notice = isBackupEncrypted() ? `${what} Unlike the continuous backup, it is not encrypted.` : what;
  save(...await receive(() => announce(notice)));
}

export function prepareBackup() {
  const button = byId("backup");
  onRights(() => offer(button, whyNot("admin")));
  onStale(() => say(button, isStale() ? "Download a stale backup" : "Download a backup"));
  button.addEventListener("click", async () => {
    button.disabled = true;
    try {
      await download();
    } catch (error) {
      if (!(error instanceof Problem)) throw error;
      announce(`The backup was not downloaded: ${error.message}. ${error.hint}`.trim());
    } finally {
      offer(button, whyNot("admin"));
    }
  });
}
