// @ts-check
// Delayed messages and retries that are not due yet.

import { h } from "../dom.js";
import { t } from "../language.js";
import { atLeast, clipped, facts, filtered, heading, missing, search, time, to, unless } from "../parts.js";
import { ask, now } from "../server.js";
import { table } from "../table.js";
import { bytes, span } from "../text.js";
import { pageOf } from "./lines.js";
import { steps } from "./messages.js";

/**
 * @typedef {{broker: string, due_ms: number, level: number | null, topic: string, id: string, offset_id: string, stored_ms: number,
 *   tag: string, keys: string, size: number}} Pending
 * @typedef {{rows: Pending[], has_more: boolean, with_level: number, with_time: number, is_estimate: boolean, is_partial: boolean, unsupported: string[],
 *   late: import("../parts.js").Late}} Delayed
 */

const SHOWN = 50;
const RETRY = "%RETRY%";

/** @param {Pending} row */
function destination(row) {
  if (!row.topic.startsWith(RETRY)) return h("a", { href: to("topic", row.topic) }, row.topic);
  const group = row.topic.slice(RETRY.length);
  return [h("span", { class: "dim" }, t("retry for")), " ", h("a", { href: to("group", group) }, group)];
}

/** @type {import("../table.js").Column<Pending>[]} */
const COLUMNS = [
  { name: t("Due"), kind: "time", by: (row) => row.due_ms, of: (row) => h("a", { href: pageOf({ topic: row.topic, place: row.offset_id, id: row.id }) }, time(row.due_ms)) },
  { name: t("In"), kind: "number", of: (row) => (row.due_ms > now() ? span(row.due_ms - now()) : t("due")) },
  { name: t("Topic"), by: (row) => row.topic, of: destination },
  { name: t("Delay"), kind: "wide", of: (row) => (row.level ? t("level {0}", row.level) : t("timer")) },
  { name: t("Tag"), kind: "wide", by: (row) => row.tag, of: (row) => clipped(row.tag) },
  { name: t("Keys"), kind: "body preview wide", by: (row) => row.keys, of: (row) => row.keys },
  { name: t("Size"), kind: "number wide", by: (row) => row.size, of: (row) => bytes(row.size) },
  { name: t("Stored"), kind: "time wide", by: (row) => row.stored_ms, of: (row) => time(row.stored_ms) },
  { name: t("Broker"), kind: "wide", by: (row) => row.broker, of: (row) => row.broker },
];

/** @param {import("../parts.js").Route} route */
export default function delayed(route) {
  return {
    title: t("Delayed messages"),
    every: 5000,
    load: () => ask("delayed", { topic: filtered().text, from: filtered().from }),
    /** @param {Delayed} data */
    draw: (data) => {
      const [text, from] = [filtered().text, Number(filtered().from)];
      const isKnown = data.unsupported.length === 0;
      const none = text ? t("No delayed messages for the topic “{0}”.", text) : t("No delayed messages are pending.");
      return [
        heading(t("Delayed messages")),
        h("div", { class: "tools" }, search(text, t("Topic"), (value) => route.set({ text: value.trim(), from: "" }))),
        missing(data.late),
        !isKnown && h("p", { class: "late" }, t("{0} cannot list delayed messages: that needs a newer Trireme.", data.unsupported.join(", "))),
        isKnown && facts({ [t("Pending with a level (all topics)")]: atLeast(data.late, data.with_level), [t("Pending timers (all topics)")]: atLeast(data.late, data.with_time) }),
        data.is_estimate && h("p", { class: "dim" }, t("These numbers include recalled messages and those of deleted topics, until they are due.")),
        table(COLUMNS, data.rows, isKnown ? unless(data.late, none) : t("None on the other brokers, if there are any.")),
        steps(from > 0 && (() => route.set({ from: Math.max(0, from - SHOWN) || "" })), data.has_more && (() => route.set({ from: from + SHOWN })),
          data.is_partial ? t("Only the messages that are due first are listed.") : ""),
      ];
    },
  };
}
