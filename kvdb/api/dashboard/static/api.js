// Requests to the member that served this page, and to no other.

import { fromText, toBinary } from "./bytes.js";
import { byId, hideProblem, mark, say, showProblem } from "./dom.js";
import { capital } from "./format.js";

/** Addresses are relative to the page's, so that it works behind a proxy's prefix. */
const ROOT = new URL("../../", document.location.href.split(/[?#]/)[0]);
const CREDENTIALS = "kvdb.authorization"; // in sessionStorage, which lasts as long as the tab
const MAX_WAIT_MS = 60000; // the longest Retry-After that is honoured
const PASSING = [408, 429]; // temporary errors: retry
const FOREIGN = "the response is not from kvdb, but perhaps from a proxy";

export const POLL_TIMEOUT_MS = 4000;
export const REQUEST_TIMEOUT_MS = 15000;
const SLOW_COUNT_MS = 3000; // after this time the page says that the member is still counting
const MAX_COUNT_ATTEMPTS = 40; // of REQUEST_TIMEOUT_MS each; then the page gives up until the user asks again
const MAX_EVENT_CHARS = 32 << 20; // of one event of a watch; a value of 8 MiB takes 11 MiB

/**
 * A failed request.
 *
 * `status` is that of the response, or 0 if kvdb sent none; `own` is whether the error is
 * from kvdb itself.  `waitMs` is the time to wait before a retry.  `unknown` is whether a
 * write may have been applied nevertheless.  `reason` is the error's name, if it is known.
 */
export class Problem extends Error {
  constructor(status, detail, { reason = "", hint = "", etag = null, own = false, waitMs = 0 } = {}) {
    super(detail);
    this.status = status;
    this.reason = reason;
    this.hint = hint;
    this.etag = etag;
    this.own = own;
    this.waitMs = waitMs;
  }

  get unknown() {
    // Only kvdb's own 503 means that nothing was done, not that of a proxy.
    if (this.own && (this.status === 503 || this.status === 507)) return false;
    return this.status === 0 || this.status >= 500;
  }

  /** Whether the same request would fail again. */
  get lasting() {
    return this.status >= 400 && this.status < 500 && !PASSING.includes(this.status);
  }

  get refused() {
    return this.status === 401 || this.status === 403;
  }
}

/** A request that got no response within its timeout. */
class Timeout extends Problem {
  constructor() {
    super(0, "this member did not respond in time");
  }
}

/** A count that has used up its attempts, and is not repeated automatically. */
class UnfinishedCount extends Problem {
  constructor() {
    super(0, `this member has not counted the keys in ${MAX_COUNT_ATTEMPTS * REQUEST_TIMEOUT_MS / 60000} minutes`,
      { hint: "Try again, or open a longer prefix." });
  }

  get lasting() {
    return true;
  }
}

const url = (path) => new URL(path, ROOT);

let credentials = remembered();

function remembered() {
  try {
    return sessionStorage.getItem(CREDENTIALS);
  } catch {
    return null; // storage is disabled
  }
}

function headersOf(more, shown) {
  const headers = new Headers(more);
  if (shown) headers.set("Authorization", shown);
  return headers;
}

/** The message and the hint for a request whose credentials, `shown`, are missing or rejected. */
const signInWords = (shown) => (!shown ? ["you are not signed in", "Use the button \"Sign in\" at the top of the page."]
  : [shown.startsWith("Basic ") ? "the user or the password is wrong" : "the token is not valid", ""]);

/** `shown` are the credentials of the request; `quiet` suppresses the sign-in dialog. */
async function problemOf(answer, shown, quiet = false) {
  let [text, told] = ["", null];
  try {
    text = await answer.text();
    told = JSON.parse(text);
  } catch {
    // Perhaps a proxy's page: the status must do.
  }
  // Gateways send problem details too; kvdb/client/senders.py tells them apart likewise.
  const isMembers = text.startsWith('{"type": "about:blank", "title": "') && text.endsWith("}\n");
  const reason = (isMembers && told?.reason) || "";
  const own = answer.status === 404 ? /^(key|lease|route)-not-found$/.test(reason) : isMembers;
  const detail = typeof told?.detail === "string" ? told.detail
    : `the server responded with ${answer.status} ${answer.statusText}`.trim();
  const seconds = Number(answer.headers.get("retry-after") ?? 0);
  const hint = typeof told?.hint === "string" ? told.hint : "";
  // The member words this refusal for a program, with roles and headers.
  const [words, advice] = own && answer.status === 401 ? signInWords(shown) : [detail, hint];
  const problem = new Problem(answer.status, words, {
    reason,
    hint: advice,
    etag: answer.headers.get("etag"),
    own,
    waitMs: seconds > 0 ? Math.min(1000 * seconds, MAX_WAIT_MS) : 0,
  });
  // Ignore a late response to earlier credentials.
  if (problem.refused && shown === credentials) refused(problem, quiet);
  return problem;
}

/**
 * Send a request; return the response if its status is below 400, otherwise throw a
 * Problem.  `expect` is the only status with which kvdb reports success, if there is one.
 * `shown` are credentials to try instead of the page's.
 */
export async function ask(path, { method = "GET", headers = {}, body, signal, timeout, expect, quiet, shown = credentials } = {}) {
  const limit = AbortSignal.timeout(timeout ?? REQUEST_TIMEOUT_MS);
  let answer;
  try {
    answer = await fetch(url(path), {
      method,
      headers: headersOf(headers, shown),
      body,
      // Avoids the browser's own password prompt.
      credentials: "omit",
      redirect: "error",
      cache: "no-store",
      referrerPolicy: "no-referrer",
      signal: signal ? AbortSignal.any([signal, limit]) : limit,
    });
  } catch (error) {
    if (signal?.aborted) throw error;
    throw limit.aborted ? new Timeout() : new Problem(0, "this member cannot be reached");
  }
  if (!answer.ok) throw await problemOf(answer, shown, quiet);
  if (expect !== undefined && answer.status !== expect) throw new Problem(0, FOREIGN);
  if (shown && shown === credentials) viewer ??= shown;
  return answer;
}

async function read(answer, how) {
  try {
    return await answer[how]();
  } catch {
    throw new Problem(0, "the response was incomplete");
  }
}

export const askText = async (path, options) => read(await ask(path, options), "text");

/** The JSON object in the response; `passes` checks that it is kvdb's. */
export async function askJSON(path, passes, options) {
  const text = await askText(path, options);
  let told;
  try {
    told = JSON.parse(text, whole);
  } catch {
    throw new Problem(0, FOREIGN);
  }
  if (typeof told !== "object" || told === null || !passes(told)) throw new Problem(0, FOREIGN);
  return told;
}

/**
 * Like `askJSON`, for a read that counts keys, which takes minutes after the start of a large store.
 *
 * A request that times out is repeated while the member responds to others, since the member
 * keeps what it has counted.  `counting` is called if the response is slow although the member responds.
 */
export async function askCounted(path, passes, { signal, counting }) {
  let isWaiting = true;
  const responds = async () => {
    const isLive = await ask("_/live", { signal, timeout: POLL_TIMEOUT_MS, quiet: true }).then(() => true, () => false);
    if (isLive && isWaiting) counting();
    return isLive;
  };
  const timer = setTimeout(responds, SLOW_COUNT_MS);
  try {
    for (let attempt = 0; attempt < MAX_COUNT_ATTEMPTS; attempt += 1) {
      try {
        return await askJSON(path, passes, { signal });
      } catch (error) {
        if (!(error instanceof Timeout && await responds())) throw error;
      }
    }
    throw new UnfinishedCount();
  } finally {
    isWaiting = false;
    clearTimeout(timer);
  }
}

/** Revive integers that a number cannot represent exactly, such as ids, as BigInt. */
function whole(_, value, context) {
  const isOff = typeof value === "number" && Math.abs(value) > Number.MAX_SAFE_INTEGER;
  return isOff && /^-?\d+$/.test(context?.source ?? "") ? BigInt(context.source) : value;
}

export const isId = (value) => Number.isInteger(value) || typeof value === "bigint";

/** The revision in an entity tag, to which a proxy may add its coding; null if there is none. */
export function revisionOf(etag) {
  const match = /^(?:W\/)?"(\d+)(?:-+(?:gzip|br|zstd|deflate))*"$/.exec(etag ?? "");
  return match ? Number(match[1]) : null;
}

/** The value of a key, its entity tag, and the response's headers. */
export async function askBytes(path, options) {
  const answer = await ask(path, options);
  const etag = answer.headers.get("etag");
  if (etag === null) throw new Problem(0, FOREIGN);
  return { octets: new Uint8Array(await read(answer, "arrayBuffer")), etag, headers: answer.headers };
}

/** An idempotency key for one write and its retries. */
export function newToken() {
  const drawn = crypto.getRandomValues(new Uint8Array(16));
  return "ui-" + Array.from(drawn, (b) => b.toString(16).padStart(2, "0")).join("");
}

/**
 * Server-Sent Events over fetch, since EventSource cannot send credentials.
 *
 * Yields [event, id, data]; returns when the stream ends.
 */
export async function* events(path, signal) {
  const shown = credentials;
  let answer;
  try {
    answer = await fetch(url(path), {
      headers: headersOf({ Accept: "text/event-stream" }, shown),
      credentials: "omit", redirect: "error", cache: "no-store",
      referrerPolicy: "no-referrer", signal,
    });
  } catch (error) {
    if (signal.aborted) throw error;
    throw new Problem(0, "this member cannot be reached");
  }
  if (!answer.ok) throw await problemOf(answer, shown);
  if (!/^text\/event-stream\b/.test(answer.headers.get("content-type") ?? "")) {
    answer.body?.cancel().catch(() => {});
    throw new Problem(0, FOREIGN);
  }
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  let held = "";
  let [name, id, data, chars] = ["message", null, [], 0];
  try {
    for (;;) {
      const { value, done } = await reader.read();
      if (done) return;
      held += value;
      if (held.length + chars > MAX_EVENT_CHARS) throw new Problem(0, "an event is too long");
      // The last line may be incomplete, and so may its CRLF.
      const lines = held.split(/\r\n|\n|\r(?!$)/);
      held = lines.pop();
      for (const line of lines) {
        if (line === "") {
          if (data.length) yield [name, id, data.join("\n")];
          [name, data, chars] = ["message", [], 0];
          continue;
        }
        const colon = line.indexOf(":");
        const key = colon < 0 ? line : line.slice(0, colon);
        const rest = colon < 0 ? "" : line.slice(colon + 1).replace(/^ /, "");
        if (key === "event") name = rest;
        else if (key === "data") {
          data.push(rest);
          chars += line.length;
        }
        else if (key === "id") id = rest;
      }
    }
  } finally {
    reader.cancel().catch(() => {});
  }
}

// Signing in.
//
// Rules: credentials that the server has rejected are not sent again.  A change of user reloads the
// page, so that nothing of the earlier one is left on the screen or in memory.

const listeners = [];
let user = null; // the name of the user, if it is known
let viewer = null; // whose data the page holds: a user's name, or else credentials; null if only public data
let hasLapsed = false; // whether the server has rejected the credentials with which the user had signed in
let declined = false; // the dialog was shown: it does not open by itself again

/** Call `listener` when the page has got credentials, or lost them. */
export const onCredentials = (listener) => listeners.push(listener);

function showSignedIn(isSo) {
  say(byId("sign-in"), !isSo ? "Sign in" : user ?? "Signed in");
  mark(byId("sign-in"), "aria-label", isSo && user !== null ? `Signed in as ${user}` : null);
}

export const hasCredentials = () => credentials !== null;

/** Show the name of the user; null if it is unknown. */
export function nameUser(name) {
  user = name;
  viewer = name ?? viewer;
  showSignedIn(Boolean(credentials));
}

function refused(problem, quiet) {
  byId("sign-in").hidden = false;
  // 403 means that a known user lacks a right: the caller shows it.
  if (problem.status !== 401) return;
  // A proxy may require other credentials for an address that the page can do without.
  if (credentials && (problem.own || !quiet)) {
    hasLapsed = true;
    keep(null);
    askForCredentials("Sign in again");
    showLoginProblem(problem);
  } else if (!declined && !quiet) {
    const isShown = ["good", "stale"].includes(byId("pulse").dataset.state); // the cluster, to everyone
    askForCredentials(isShown ? "Sign in to do this" : "Sign in to see the cluster");
  }
}

function askForCredentials(why = "") {
  const dialog = byId("login");
  if (dialog.open || byId("confirm").open) return;
  say(byId("login-words"), why ? why + "." : user !== null ? `You are signed in as ${user}.` : "Enter your credentials for this server.");
  byId("login-out").hidden = !credentials && !hasLapsed;
  declined = true;
  dialog.showModal();
}

const showLoginProblem = ({ message, hint }) =>
  showProblem(byId("login-problem"), capital(message) + (/[.!?]$/.test(message) ? "" : "."), hint);

function remember(shown) {
  try {
    if (shown) sessionStorage.setItem(CREDENTIALS, shown);
    else sessionStorage.removeItem(CREDENTIALS);
  } catch {
    // Not stored: they apply until the page is closed or reloaded.
  }
}

function keep(shown) {
  credentials = shown;
  remember(shown);
  showSignedIn(Boolean(shown));
  declined = false;
  for (const listener of listeners) listener();
}

/** Reload the page with other credentials, or none, if `mayLeave` agrees. */
async function changeUser(shown, mayLeave) {
  if (!(await mayLeave())) return;
  credentials = null; // so that the rejection of a request in flight does not remove the new ones
  remember(shown);
  document.body.hidden = true;
  history.replaceState(null, "", location.hash.split("?")[0] || "#/"); // the rest names a prefix and a key
  location.reload();
}

/** The name of the user with the credentials `shown`, or those themselves if the server names none. */
async function identify(shown) {
  try {
    return (await askJSON("_/whoami", (told) => "user" in told, { shown })).user ?? shown;
  } catch (error) {
    if (error.lasting && error.status !== 401) return shown; // they are valid, but not for this address
    throw error;
  }
}

async function signIn(shown, mayLeave) {
  const [dialog, button] = [byId("login"), byId("login-yes")];
  hideProblem(byId("login-problem"));
  button.disabled = true;
  let identity;
  try {
    identity = await identify(shown);
  } catch (error) {
    if (!(error instanceof Problem)) throw error;
    if (dialog.open) showLoginProblem(error);
    return;
  } finally {
    button.disabled = false;
  }
  if (!dialog.open) return; // cancelled meanwhile
  dialog.close();
  if (viewer === null || viewer === identity || viewer === shown) keep(shown);
  else await changeUser(shown, mayLeave);
}

/** `mayLeave` asks about unsaved changes, and resolves to whether the page may be reloaded. */
export function prepareLogin(mayLeave) {
  const dialog = byId("login");
  const form = byId("login-form");
  const basic = () => form.elements.kind.value === "basic";
  if (credentials) {
    byId("sign-in").hidden = false;
    showSignedIn(true);
  }
  byId("sign-in").addEventListener("click", () => askForCredentials());
  form.addEventListener("change", () => {
    for (const field of form.querySelectorAll("[data-kind]")) {
      field.hidden = (field.dataset.kind === "basic") !== basic();
    }
  });
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    const pair = `${byId("login-user").value}:${byId("login-password").value}`;
    signIn(basic() ? "Basic " + btoa(toBinary(fromText(pair)))
      : "Bearer " + toBinary(fromText(byId("login-token").value.trim())), mayLeave);
  });
  byId("login-out").addEventListener("click", () => {
    dialog.close();
    changeUser(null, mayLeave);
  });
  byId("login-no").addEventListener("click", () => dialog.close());
  dialog.addEventListener("close", () => {
    byId("login-password").value = byId("login-token").value = "";
    hideProblem(byId("login-problem"));
  });
}
