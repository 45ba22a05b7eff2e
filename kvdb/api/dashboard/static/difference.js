// Shows the lines in which two values differ.
//
// Rules: Two values of JSON are compared as they are indented for reading.  A sign, and not only a
// colour, tells additions from removals.  What is too large or not text is described by its
// size.

import { isSame, lineEndsOf, toText, visible } from "./bytes.js";
import { make } from "./dom.js";
import { count, plural } from "./format.js";
import { indented } from "./json.js";
import "./jsdiff.min.js"; // defines `Diff`

const MAX_BYTES = 256 << 10; // of a value that is compared
const MAX_MS = 200; // for one comparison, during which the page does not respond
const MAX_LINES = 500; // that are shown
const MAX_LINE_CHARS = 400; // that are shown of a line: browsers take seconds to wrap a long one in some scripts
const CONTEXT = 2; // unchanged lines around a change

const note = (text) => make("p", { class: "muted small" }, text);

const line = (tag, sign, text) => make(tag, {}, make("span", { class: "sign" }, sign), make("span", {}, visible(text)));

/** The part of a long line around the place where it begins to differ from `other`. */
function clipped(text, other = "") {
  if (text.length <= MAX_LINE_CHARS) return text;
  let same = 0;
  while (same < text.length && text[same] === other[same]) same += 1;
  const from = Math.max(0, same - MAX_LINE_CHARS / 4);
  const left = (length) => (length > 0 ? `[${plural(length, "character")}]` : "");
  return left(from) + text.slice(from, from + MAX_LINE_CHARS) + left(text.length - from - MAX_LINE_CHARS);
}

/** The [tag, sign, text] of each line to show, for the parts that jsdiff has found. */
function* linesOf(parts) {
  for (const [at, { added, removed, value }] of parts.entries()) {
    if (added || removed) {
      const partner = parts[added ? at - 1 : at + 1]; // what these lines replace, or what replaces them
      const others = partner?.added || partner?.removed ? partner.value : [];
      for (const [place, text] of value.entries()) yield [...(added ? ["ins", "+"] : ["del", "−"]), clipped(text, others[place])];
      continue;
    }
    const [first, last] = [at === 0 ? 0 : CONTEXT, at === parts.length - 1 ? 0 : CONTEXT];
    const hidden = value.length - first - last;
    const same = (texts) => texts.map((text) => ["div", "", clipped(text)]);
    if (hidden <= 1) yield* same(value);
    else yield* [...same(value.slice(0, first)), ["i", "", plural(hidden, "unchanged line")], ...same(value.slice(first + hidden))];
  }
}

/** An element that shows what changes from the bytes `before` to the bytes `after`. */
export function differenceOf(before, after) {
  return make("div", { class: "difference" }, ...describe(before, after));
}

function describe(before, after) {
  if (isSame(before, after)) return [note("The values are the same.")];
  const sizes = (why) => [note(`${why}: ${count(before.length)} bytes before, and ${count(after.length)} after.`)];
  if (Math.max(before.length, after.length) > MAX_BYTES) return sizes("The values differ, and are too large to compare by lines");
  const texts = [before, after].map(toText);
  if (texts.includes(null)) return sizes("The values differ, and are not both text");
  const json = texts.map(indented);
  const isJson = !json.includes(null);
  if (isJson && json[0] === json[1]) return [note("Only white space differs.")];
  // Line ends are shown only if the values have several kinds, since they may then be the difference.
  const lineEnds = isJson ? [] : [...new Set(texts.flatMap(lineEndsOf))];
  const [old, now] = (isJson ? json : texts).map((text) => text.split(lineEnds.length === 1 ? lineEnds[0] : "\n"));
  const parts = globalThis.Diff.diffArrays(old, now, { timeout: MAX_MS });
  if (!parts) return sizes("The values differ in too many lines to show");
  const lines = [...linesOf(parts)];
  const [bare, other] = texts.map((text) => text.replace(/\s+/g, ""));
  const total = (kind) => parts.reduce((sum, part) => sum + (part[kind] ? part.value.length : 0), 0);
  return [
    note(`${plural(total("added"), "line")} added, ${count(total("removed"))} removed.`), // the box may hide some below its edge
    !isJson && bare === other ? note("Only white space differs.") : null,
    make("div", { class: "mono command lines", tabindex: 0, role: "region", "aria-label": "Lines that differ" },
      ...lines.slice(0, MAX_LINES).map((one) => line(...one))),
    lines.length > MAX_LINES ? note(`These are the first ${count(MAX_LINES)} of ${count(lines.length)} lines.`) : null,
  ];
}
