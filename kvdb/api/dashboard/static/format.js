// Formats numbers, times and sizes for display.

import { isText, toText } from "./bytes.js";

const PREVIEW_CHARS = 160;
const LARGE_BYTES = 10240; // from here on, a preview begins with the size
const LONG_SECONDS = 90; // from here on, the time left is also shown in a larger unit

const plain = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });

export const count = (value) =>
  value === null || value === undefined ? "–" : plain.format(value);

export function bytes(value) {
  if (value === null || value === undefined) return "–";
  let scaled = value;
  for (const unit of ["B", "KiB", "MiB", "GiB"]) {
    if (scaled < 1024) return `${unit === "B" ? scaled : scaled.toFixed(scaled < 10 ? 1 : 0)} ${unit}`;
    scaled /= 1024;
  }
  return `${scaled.toFixed(1)} TiB`;
}

/** A rate in events per second. */
export function rate(value) {
  if (value === null || value === undefined) return "–";
  if (value !== 0 && value < 10) return value.toFixed(1);
  return plain.format(value);
}

/** A duration in seconds. */
export function duration(value) {
  if (value === null || value === undefined) return "–";
  if (value < 0.001) return `${Math.round(value * 1e6)} µs`;
  if (value < 0.01) return `${(value * 1e3).toFixed(1)} ms`;
  if (value < 1) return `${Math.round(value * 1e3)} ms`;
  if (value < 90) return `${value.toFixed(value < 10 ? 1 : 0)} s`;
  if (value < 7200) return `${Math.round(value / 60)} min`;
  return value < 172800 ? `${Math.round(value / 3600)} hours` : `${count(Math.floor(value / 86400))} days`;
}

/** The time that a lease has left, from the header that reports it. */
export function timeLeft(header) {
  if (header === null) return "–";
  const seconds = Math.ceil(Number(header));
  return `${count(seconds)} s` + (seconds < LONG_SECONDS ? "" : ` (${duration(seconds)})`);
}

const two = (value) => String(value).padStart(2, "0");

export const clock = (date) =>
  `${two(date.getHours())}:${two(date.getMinutes())}:${two(date.getSeconds())}`;

const day = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", year: "numeric" });

/** The time, and the date if it is not today. */
export function when(date) {
  const [then, today] = [date, new Date()].map((one) => day.format(one));
  return then === today ? clock(date) : `${then}, ${clock(date)}`;
}

export const plural = (many, one, more = one + "s") => `${count(many)} ${many === 1 ? one : more}`;

/** How a message begins whose first word is a program, or a parameter that it sets a rule for. */
const NAME_FIRST = /^((kvdb|kvdbctl|etcd|etcdctl|ttl|id|url)\b|\w+ (must |(and \w+ )?cannot be combined))/;

/** A message with a capital letter, unless it begins with a name, a path or a URL, whose case matters. */
export const capital = (text) =>
  (/^[a-z]+([,:]? |$)/.test(text) && !NAME_FIRST.test(text) ? text[0].toUpperCase() + text.slice(1) : text);

/** "1", "1 and 2", "1, 2 and 3". */
export function list(items) {
  const all = items.map(String);
  const last = all.pop();
  return all.length ? `${all.join(", ")} and ${last}` : last ?? "";
}

/** The beginning of a value on one line, and its kind: "binary" if it is not its text. */
export function preview(octets) {
  if (octets === null) return ["open to see", "binary"];
  const text = toText(octets);
  if (text === null || !isText(text)) return [`binary, ${bytes(octets.length)}`, "binary"];
  if (text === "") return ["empty", "binary"];
  const line = text.slice(0, PREVIEW_CHARS).replace(/^\ufeff/, "").replace(/\s+/g, " ");
  if (octets.length >= LARGE_BYTES) return [`${bytes(octets.length)}: ${line}…`, "binary"];
  return [text.length > PREVIEW_CHARS ? line + "…" : line, ""];
}
