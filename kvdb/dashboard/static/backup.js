// Downloads a backup of the member that serves the page.

import { ask, hasCredentials, Problem, url } from "./api.js";
import { isBackupEncrypted } from "./continuous_backup.js";
import { capital } from "./dialogs.js";
import { announce, byId, make, offer, say } from "./dom.js";
import { onRights, whyNot } from "./rights.js";
import { isStale, onStale, readPath } from "./stale.js";

const PATH = "_/snapshot";
const TYPE = "application/vnd.kvdb.snapshot";
const TIMEOUT_MS = 3600000;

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
  if (isBackupEncrypted()) announce(`${what} Unlike the continuous backup, it is not encrypted.`);
  else if (isStale() || hasCredentials()) announce(what);
  if (!hasCredentials()) {
    save(url(readPath(PATH)));
    return;
  }
  // The browser cannot add the credentials to a download of its own.
  const answer = await ask(readPath(PATH), { timeout: TIMEOUT_MS, expect: 200 });
  if (answer.headers.get("content-type") !== TYPE) throw new Problem(0, "the response is not a backup");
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
      announce(`${capital(error.message)}.`);
    } finally {
      offer(button, whyNot("admin"));
    }
  });
}
