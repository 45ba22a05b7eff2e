// What the user has in the editor: a value as text, indented JSON, hexadecimal or Base64.
//
// Rules: a value that was not edited stays as it is, however it is shown.  An edited one keeps
// what a text box cannot hold or show: its kind of line end, and its byte order mark.

import { BOM, fromBase64, fromText, isSame, isText, lineEndsOf, toBase64, toText, withLineFeeds } from "./bytes.js";
import { indented } from "./json.js";

/** The ways in which a value can be shown, the best one first. */
function modesOf(text) {
  if (text === null || !isText(text)) return ["hex", "base64"];
  return [...(indented(text) === null ? [] : ["json"]), "text", "hex", "base64"];
}

export class Draft {
  base; // the record from which the editing began
  value; // the bytes to save; null if `text` is not valid Base64
  text; // of the text box
  mode;
  modes;
  lineEnds; // the kinds that the value has
  name; // of a new key
  ttl = "";
  #proposedName;
  #untouched; // the text and the value before the input in this mode
  #frame; // what the value has before and after the text of the box

  /** `mode` is used if it suits the value. */
  constructor(base, { mode = null, name = "", value = base.octets } = {}) {
    this.base = base;
    this.value = value;
    this.name = this.#proposedName = name;
    this.switchTo(mode);
  }

  get isEdited() {
    return !this.equals(this.base.octets) || this.name !== this.#proposedName || this.ttl !== "";
  }

  /** Whether the text box would lose which line has which end. */
  get isReadOnly() {
    return this.mode !== "base64" && this.lineEnds.length > 1;
  }

  /** Why the name of a new key may be a slip; null if it looks intended. */
  get nameDoubt() {
    if (this.name === this.#proposedName) return "The name is only the proposed prefix.";
    return this.name.includes("//") ? "The name has two slashes in a row." : null;
  }

  equals(octets) {
    return this.value !== null && isSame(this.value, octets);
  }

  /** The draft was saved as `record`, but the user has typed more meanwhile. */
  rebase(record) {
    this.base = record;
    this.name = this.#proposedName = this.ttl = "";
  }

  /** Show the value in another way, which requires that it is valid. */
  switchTo(mode) {
    const whole = toText(this.value);
    this.modes = modesOf(whole);
    this.mode = this.modes.includes(mode) ? mode : this.modes[0];
    const source = this.modes.includes("text") ? whole : "";
    const bom = source.startsWith(BOM) ? BOM : "";
    const text = withLineFeeds(source.slice(bom.length));
    this.lineEnds = lineEndsOf(source);
    this.#frame = { bom, end: this.mode === "json" && text.endsWith("\n") ? "\n" : "" };
    this.text = this.mode === "base64" ? toBase64(this.value) : this.mode === "json" ? indented(text) : this.mode === "text" ? text : "";
    this.#untouched = { text: this.text, value: this.value };
  }

  /** The field for the name now has `name`.  A slash that is typed after the proposal "/" replaces it. */
  typeName(name) {
    const isDoubled = this.#proposedName === "/" && this.name === "/" && name.startsWith("//");
    this.name = isDoubled ? name.slice(1) : name;
  }

  /** The text box now has `text`. */
  type(text) {
    this.text = text;
    if (text === this.#untouched.text) this.value = this.#untouched.value;
    else if (this.mode === "base64") this.value = fromBase64(text);
    else if (text === "") this.value = fromText("");
    else {
      const { bom, end } = this.#frame;
      const lines = text.endsWith(end) ? text : text + end;
      this.value = fromText(bom + lines.replaceAll("\n", this.lineEnds[0] ?? "\n"));
    }
  }
}
