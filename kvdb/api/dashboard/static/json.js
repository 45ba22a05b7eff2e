// Formats JSON for display.

const MAX_CHARS = 256 << 10; // longer texts are shown as they are
const MAX_DEPTH = 64; // so are deeper ones, whose indentation would outgrow them
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s{}[\],:"]+/g;

/** Whether the text is an object or an array.  A number or a word may be JSON by mere chance. */
export const isStructured = (text) => /^\s*[[{]/.test(text) && isJSON(text);

/**
 * An object or array on indented lines; null if the text is neither.
 *
 * Only white space between the tokens changes: numbers keep all their digits.
 */
export function indented(text) {
  if (text.length > MAX_CHARS || !isStructured(text)) return null;
  let made = "";
  let depth = 0;
  let before = "";
  const line = () => "\n" + "  ".repeat(depth);
  for (const token of text.match(TOKEN)) {
    const opened = before === "{" || before === "[";
    if (token === "}" || token === "]") {
      depth -= 1;
      made += opened ? token : line() + token;
    } else {
      if (opened || before === ",") made += line();
      made += token === ":" ? ": " : token;
      if (token === "{" || token === "[") depth += 1;
      if (depth > MAX_DEPTH) return null;
    }
    before = token;
  }
  return made;
}

export function isJSON(text) {
  try {
    JSON.parse(text.replace(/^\ufeff/, "")); // RFC 8259 lets a parser ignore a byte order mark
    return true;
  } catch {
    return false;
  }
}
