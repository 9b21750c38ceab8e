// @ts-check
// Delayed messages and retries that are not due yet.

import { h } from "../dom.js";
import { clipped, facts, filtered, heading, missing, search, table, to, unless } from "../parts.js";
import { ask } from "../server.js";
import { bytes, count, moment, span } from "../text.js";
import { pageOf, steps } from "./messages.js";

/**
 * @typedef {{broker: string, due_ms: number, level: number | null, topic: string, id: string, offset_id: string, stored_ms: number,
 *   tag: string, keys: string, size: number}} Pending
 * @typedef {{rows: Pending[], has_more: boolean, with_level: number, with_time: number, is_partial: boolean, unsupported: string[],
 *   late: import("../parts.js").Late}} Delayed
 */

const SHOWN = 50;
const RETRY = "%RETRY%";

/** @param {Pending} row */
function destination(row) {
  if (!row.topic.startsWith(RETRY)) return h("a", { href: to("topic", row.topic) }, row.topic);
  const group = row.topic.slice(RETRY.length);
  return [h("span", { class: "dim" }, "retry for "), h("a", { href: to("group", group) }, group)];
}

/** @type {import("../parts.js").Column<Pending>[]} */
const COLUMNS = [
  { name: "Due", of: (row) => h("a", { href: pageOf({ topic: row.topic, place: row.offset_id, id: row.id }) }, moment(row.due_ms)) },
  { name: "In", kind: "number", of: (row) => (row.due_ms > Date.now() ? span(row.due_ms - Date.now()) : "due") },
  { name: "Topic", of: destination },
  { name: "Delay", kind: "wide", of: (row) => (row.level ? `level ${row.level}` : "timer") },
  { name: "Tag", kind: "wide", of: (row) => clipped(row.tag) },
  { name: "Keys", kind: "body preview wide", of: (row) => row.keys },
  { name: "Size", kind: "number wide", of: (row) => bytes(row.size) },
  { name: "Stored", kind: "wide", of: (row) => moment(row.stored_ms) },
  { name: "Broker", kind: "wide", of: (row) => row.broker },
];

/** @param {import("../parts.js").Route} route */
export default function delayed(route) {
  return {
    title: "Delayed messages",
    every: 5000,
    load: () => ask("delayed", { topic: filtered().text, from: filtered().from }),
    /** @param {Delayed} data */
    draw: (data) => {
      const [text, from] = [filtered().text, Number(filtered().from)];
      const isKnown = data.unsupported.length === 0;
      const none = text ? `No delayed messages for the topic “${text}”.` : "No delayed messages are pending.";
      return [
        heading("Delayed messages"),
        h("div", { class: "tools" }, search(text, "Topic", (value) => route.set({ text: value.trim(), from: "" }))),
        missing(data.late),
        !isKnown && h("p", { class: "late" }, `${data.unsupported.join(", ")} cannot list delayed messages: that needs a newer Trireme.`),
        isKnown && facts({ "Pending with a level (all topics)": count(data.with_level), "Pending timers (all topics)": count(data.with_time) }),
        table(COLUMNS, data.rows, isKnown ? unless(data.late, none) : "None on the other brokers, if there are any."),
        steps(from > 0 && (() => route.set({ from: Math.max(0, from - SHOWN) || "" })), data.has_more && (() => route.set({ from: from + SHOWN })),
          data.is_partial ? "Only the messages that are due first are listed." : ""),
      ];
    },
  };
}
