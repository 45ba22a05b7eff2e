// The state of continuous backup, as the member's status reports it.

import { byId, hideProblem, mark, say, showProblem } from "./dom.js";
import { tell } from "./events.js";
import { count, duration, plural } from "./format.js";

const ago = (seconds) => (typeof seconds !== "number" ? "none yet" : seconds < 1 ? "just now" : `${duration(seconds)} ago`);

let shownError = null;
let encrypted = false;

/** Whether the member encrypts the continuous backup. */
export const isBackupEncrypted = () => encrypted;

/** `backup` is missing if continuous backup is off. */
export function showContinuousBackup(backup) {
  byId("continuous").hidden = !backup;
  encrypted = backup?.encrypted === true;
  if (!backup) return;
  const error = backup.error ?? null;
  const exists = typeof backup.age_seconds === "number";
  mark(byId("continuous"), "data-state", error !== null ? "bad" : exists && !backup.gaps && !backup.warning ? "good" : "warn");
  say(byId("continuous-url"), String(backup.url ?? ""));
  say(byId("continuous-age"), ago(backup.age_seconds));
  say(byId("continuous-revision"), exists ? count(backup.revision) : "–");
  say(byId("continuous-full"), ago(backup.full_age_seconds));
  say(byId("continuous-gaps"), backup.gaps ? `${plural(backup.gaps, "period")} cannot be restored` : "none");
  if (error === shownError) return;
  if (error === null) {
    hideProblem(byId("continuous-problem"));
    tell("good", "Continuous backup works again");
  } else {
    showProblem(byId("continuous-problem"), "The last attempt to back up failed.", String(error));
    if (shownError === null) tell("bad", "Continuous backup fails");
  }
  shownError = error;
}
