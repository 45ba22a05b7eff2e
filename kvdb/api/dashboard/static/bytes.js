// Conversions of keys and values, which are bytes.  A key is held as a binary string, with
// one character per byte, so that strings compare in the server's order of keys.

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const PIECE = 8192; // bytes converted at a time: the number of arguments is limited

export const fromText = (text) => encoder.encode(text);

/** The text, or null if the bytes are not UTF-8. */
export function toText(octets) {
  try {
    return decoder.decode(octets);
  } catch {
    return null;
  }
}

export function toBinary(octets) {
  let made = "";
  for (let at = 0; at < octets.length; at += PIECE) {
    made += String.fromCharCode(...octets.subarray(at, at + PIECE));
  }
  return made;
}

export function fromBinary(binary) {
  const made = new Uint8Array(binary.length);
  for (let at = 0; at < made.length; at += 1) made[at] = binary.charCodeAt(at);
  return made;
}

export const toBase64 = (octets) => btoa(toBinary(octets));

/** The bytes, or null if the text is not Base64. */
export function fromBase64(text) {
  try {
    return fromBinary(atob(text.replace(/\s+/g, "")));
  } catch {
    return null;
  }
}

/** The JSON field `name`, or `name_base64` decoded; null if there is neither. */
export function field(object, name) {
  if (typeof object[name] === "string") return fromText(object[name]);
  const other = object[name + "_base64"];
  return typeof other === "string" ? fromBase64(other) : null;
}

export const isSame = (a, b) => a.length === b.length && a.every((octet, at) => octet === b[at]);

/** Whether the text has no control characters other than tabs and line ends. */
export const isText = (text) => !/[\u0000-\u0008\u000b\u000c\u000e-\u001f\u007f]/.test(text);

/** Whether a text box preserves the text: it converts all line ends to LF, and drops control characters. */
export const isPlain = (text) => isText(text) && !text.includes("\r");

/** The byte order mark, with which some editors begin a file. */
export const BOM = "\ufeff";

/** The kinds of line end in a text: LF, CRLF or CR. */
export const lineEndsOf = (text) => [...new Set(text.match(/\r\n?|\n/g))];

export const withLineFeeds = (text) => text.replace(/\r\n?/g, "\n");

/** Percent-encode, including slashes: browsers would resolve a "/../" in a URL. */
export function percent(binary) {
  return binary.replace(/[^A-Za-z0-9_~.-]/g, (c) =>
    "%" + c.charCodeAt(0).toString(16).toUpperCase().padStart(2, "0"));
}

/** Decode a part of this page's own address. */
export function unpercent(text) {
  return toBinary(fromText(text)).replace(/%([0-9A-Fa-f]{2})/g, (_, hex) =>
    String.fromCharCode(parseInt(hex, 16)));
}

/** Characters that are invisible or change the order of text, except for joiners. */
const UNSEEN = /(?![\u200c\u200d])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;

/** For display: text with its invisible characters, except tabs, as \n, \r or \u{N}. */
export const visible = (text) => text.replace(UNSEEN, (c) =>
  (c === "\t" ? c : c === "\n" ? "\\n" : c === "\r" ? "\\r" : `\\u{${c.codePointAt(0).toString(16)}}`));

/** For display: bytes that are not text as \xNN, invisible characters as \u{N}. */
export function readable(binary) {
  const text = toText(fromBinary(binary));
  if (text !== null && isPlain(text)) return visible(text).replace(/\t/g, "\\t");
  return binary.replace(/[^\x20-\x7e]/g, (c) =>
    "\\x" + c.charCodeAt(0).toString(16).padStart(2, "0"));
}

/**
 * Lines with the offset, `width` bytes in hexadecimal in groups of eight, and the bytes in
 * ASCII: 72 characters with 16 bytes, 39 with 8, and 23 with 4.  `most` is below 64 KiB.
 */
export function hexdump(octets, most, width = 16) {
  const lines = [];
  const end = Math.min(octets.length, most);
  for (let at = 0; at < end; at += width) {
    const row = octets.subarray(at, Math.min(at + width, end));
    const hex = Array.from(row, (b) => b.toString(16).padStart(2, "0"));
    const seen = Array.from(row, (b) => (b >= 32 && b < 127 ? String.fromCharCode(b) : "·"));
    const groups = [hex.slice(0, 8).join(" ").padEnd(3 * Math.min(width, 8) - 1)];
    if (width > 8) groups.push(hex.slice(8).join(" ").padEnd(23));
    lines.push([at.toString(16).padStart(4, "0"), ...groups, seen.join("")].join("  "));
  }
  return lines.join("\n");
}
