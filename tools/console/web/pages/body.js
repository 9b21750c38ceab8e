// @ts-check
// The body and the properties of a message, on its own page and under a row of a list.

import { h, redraw } from "../dom.js";
import { isJson, tree } from "../json.js";
import { t } from "../language.js";
import { button } from "../parts.js";
import { INVISIBLE, bytes, escaped } from "../text.js";

/**
 * @typedef {import("./lines.js").Line & {born: number, born_host: string, store_host: string, properties: Record<string, string>, body: string,
 *   is_text: boolean, is_whole: boolean, hex: string | null}} Whole
 */

/**
 * A text whose control characters are visible. The style draws their escapes, so a copy of the text stays as it is stored.
 * @param {string} text
 */
function withControls(text) {
  const controls = text.match(INVISIBLE) ?? [];
  return text.split(INVISIBLE).map((part, at) => [part, at < controls.length && h("span", { class: "control", "data-escaped": escaped(controls[at]) }, controls[at])]);
}

/**
 * Returns the function that draws a message's body: JSON as a tree, unless the reader asks for the stored text or its bytes.
 * @param {Whole} message
 */
export function bodyOf(message) {
  const drawTree = message.is_text && isJson(message.body) ? tree(message.body) : undefined;
  const [hex, text] = message.is_text ? [message.hex ?? "", message.body] : [message.body, ""];
  const isHexWhole = (hex.match(/\S+/g) ?? []).length === message.size;
  let [isIndented, isHex] = [true, !message.is_text];
  const turnIndent = () => {
    isIndented = !isIndented;
    redraw();
  };
  const turnHex = () => {
    isHex = !isHex;
    redraw();
  };
  return () => h("section", { "data-key": "body" },
    h("h2", {}, t("Body, {0}", bytes(message.size)), " ",
      h("span", {}, drawTree && !isHex && button(isIndented ? t("As stored") : t("Indent"), turnIndent, "quiet")),
      message.is_text && button(isHex ? t("As text") : t("Hex"), turnHex, "quiet")),
    message.is_raw && h("p", { class: "late" }, t("The body is marked as compressed, but cannot be expanded. These are the stored bytes.")),
    drawTree && isIndented && !isHex ? drawTree() : h("pre", { tabindex: 0 }, isHex ? hex : withControls(text)),
    !message.is_text && h("p", { class: "dim" }, t("The body is not text: these are its bytes in hexadecimal.")),
    !(isHex ? isHexWhole : message.is_whole) && h("p", { class: "dim" }, t("Only the beginning of the body is shown. A download has all of it.")));
}

/** @param {Whole} message */
export const properties = (message) => h("section", {}, h("h2", {}, t("Properties")),
  h("dl", { class: "properties" }, Object.entries(message.properties).map(([name, value]) => [h("dt", {}, name), h("dd", { class: "bounded" }, value)])));
