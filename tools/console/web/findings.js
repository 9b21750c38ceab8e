// @ts-check
// What `mqadmin doctor` finds, with the evidence and the fix of each finding.

import { h } from "./dom.js";
import { to } from "./parts.js";
import { several } from "./text.js";

/**
 * @typedef {{severity: "error" | "warning" | "note", rule: string, subject: string, summary: string, evidence: string[],
 *   advice: string, commands: string[], group: string | null, topic: string | null}} Finding
 */

export const COLOURS = { error: "bad", warning: "warn", note: "calm" };
/** Findings that a page shows before "more". */
const FIRST = 6;

/**
 * What the reader has unfolded. A page is drawn again every few seconds.
 * @type {Set<string>}
 */
const unfolded = new Set();

/** @type {(key: string, kind: string, summary: unknown, ...children: unknown[]) => HTMLElement} */
const folding = (key, kind, summary, ...children) => h("details", {
  class: kind, "data-key": key, open: unfolded.has(key),
  ontoggle: (/** @type {{target: HTMLDetailsElement}} */ event) => (event.target.open ? unfolded.add(key) : unfolded.delete(key)),
}, h("summary", {}, summary), children);

/** @param {Finding} one */
const finding = (one) => folding(`${one.rule} ${one.subject} ${one.summary.replace(/\d+/g, "")}`, `finding ${COLOURS[one.severity]}`,
  [h("span", { class: "level" }, one.severity), " ", h("b", {}, one.subject), `: ${one.summary}`],
  one.evidence.length > 0 && h("ul", {}, one.evidence.map((fact) => h("li", {}, fact))),
  one.advice && h("p", {}, h("b", {}, "Fix: "), one.advice),
  one.commands.length > 0 && h("pre", {}, one.commands.join("\n")),
  h("p", { class: "about" }, `Rule ${one.rule}`,
    one.group && h("a", { href: to("group", one.group) }, `Group ${one.group}`),
    one.topic && h("a", { href: to("topic", one.topic) }, `Topic ${one.topic}`)));

/**
 * The findings in a page's data, the worst first.
 * @param {{findings: Finding[], findings_omitted: number}} data
 */
export function findings({ findings: all, findings_omitted: omitted }) {
  const more = all.length - FIRST + omitted;
  return all.length > 0 && h("div", { class: "findings", role: "status" }, all.slice(0, FIRST).map(finding),
    more > 0 && folding("more", "more", several(more, "more finding"), all.slice(FIRST).map(finding),
      omitted > 0 && h("p", {}, "The command mqadmin doctor --json lists all.")));
}
