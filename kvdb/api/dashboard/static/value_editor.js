// Shows a draft in the editor's text box, or in hexadecimal.

import { hexdump, toText } from "./bytes.js";
import { byId, make, say } from "./dom.js";
import { Draft } from "./draft.js";
import { bytes } from "./format.js";

const HEX_BYTES = 4096; // shown of a value in hexadecimal
const LINE_ENDS = { "\r\n": "CRLF", "\r": "CR" };

/** An element that shows a whole value, and cannot be edited. */
export function viewOf(octets, label = "Earlier value") {
  const { mode, text } = new Draft({ octets });
  return make("pre", { class: "mono command", tabindex: 0, role: "region", "aria-label": label },
    (mode === "hex" ? hexdump(octets, HEX_BYTES, 8) : text) || "empty");
}

/** Show `draft`, or an empty box if it is null. */
export function showDraft(draft, isLocked) {
  for (const radio of byId("detail-form").elements.mode) {
    radio.checked = radio.value === draft?.mode;
    radio.disabled = !draft?.modes.includes(radio.value);
  }
  const [box, isHex] = [byId("detail-value"), draft?.mode === "hex"];
  box.parentElement.hidden = isHex;
  box.readOnly = isLocked || draft === null || draft.isReadOnly;
  setInput(box, draft?.text ?? "");
  byId("detail-hex").hidden = !isHex;
  say(byId("detail-hex"), isHex ? hexdump(draft.value, HEX_BYTES, bytesPerLine()) || "empty" : "");
  say(byId("detail-value-label"), draft?.mode === "base64" ? "Value, in Base64" : "Value");
  say(byId("detail-note"), draft === null ? "" : noteOn(draft));
}

/** Setting the same text again would move the cursor. */
export function setInput(input, text) {
  if (input.value !== text) input.value = text;
}

function noteOn({ mode, modes, value, lineEnds, isReadOnly }) {
  if (mode === "hex" && value.length > HEX_BYTES) return `The first ${bytes(HEX_BYTES)} of ${bytes(value.length)}.`;
  if (mode === "base64" || (mode === "hex" && modes.includes("text"))) return "";
  if (mode === "hex") return `This value ${toText(value) === null ? "is not UTF-8 text" : "contains control characters"}. Base64 can be edited.`;
  if (isReadOnly) return "This text has mixed line ends, which a text box would change. Base64 can be edited.";
  const lineEnd = LINE_ENDS[lineEnds[0]];
  return [
    ...(mode === "json" ? ["Indented for reading. If you edit it, it is saved with this indentation."] : []),
    ...(lineEnd ? [`Lines end in ${lineEnd}, and are saved that way.`] : []),
  ].join(" ");
}

/** As many bytes as fit on a line of hexadecimal. */
function bytesPerLine() {
  const box = byId("detail-hex");
  const style = getComputedStyle(box);
  const probe = make("span", {}, "0".repeat(10));
  box.append(probe);
  const chars = (box.clientWidth - parseFloat(style.paddingLeft) - parseFloat(style.paddingRight))
    / (probe.getBoundingClientRect().width / 10);
  probe.remove();
  return chars >= 72 ? 16 : chars >= 39 ? 8 : 4;
}
