// Downloads a backup of the member that serves the page.

import { ask, hasCredentials, Problem, url } from "./api.js";
import { isBackupEncrypted } from "./continuous_backup.js";
import { announce, byId, make, offer, say } from "./dom.js";
import { onRights, whyNot } from "./rights.js";
import { isStale, onStale, readPath } from "./stale.js";

const PATH = "_/snapshot";
const TYPE = "application/vnd.kvdb.snapshot";
const TIMEOUT_MS = 3600000;

const isBackup = (answer) => answer.headers.get("content-type") === TYPE;

/** Have the browser save what is at an address. */
function save(address, name = "") {
  const link = make("a", { href: address, download: name });
  document.body.append(link);
  link.click();
  link.remove();
}

async function download() {
  const what = isStale()
    ? "This member's own data is being downloaded. The backup may lack the latest writes."
    : "The backup is being downloaded.";
  const notice = isBackupEncrypted() ? `${what} Unlike the continuous backup, it is not encrypted.` : what;
  // A download of the browser's own needs no memory.  But it cannot have the credentials, and does not
  // tell the page of a refusal, whose reason only the response to GET has.
  if (!hasCredentials() && await ask(readPath(PATH), { method: "HEAD" }).then(isBackup, () => false)) {
    announce(notice);
    save(url(readPath(PATH)));
    return;
  }
  const answer = await ask(readPath(PATH), { timeout: TIMEOUT_MS, expect: 200 });
  if (!isBackup(answer)) throw new Problem(0, "the response is not a backup");
  announce(notice);
  let whole;
  try {
    whole = await answer.blob();
  } catch {
    throw new Problem(0, "the backup was interrupted");
  }
  const [, name] = /filename="([^"]+)"/.exec(answer.headers.get("content-disposition")) ?? [];
  const address = URL.createObjectURL(whole);
  save(address, name);
  setTimeout(() => URL.revokeObjectURL(address), TIMEOUT_MS);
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
