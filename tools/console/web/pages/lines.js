// @ts-check
// A list of messages, whose rows expand in place.

import { h, redraw } from "../dom.js";
import { t } from "../language.js";
import { clipped, facts, state, time, to } from "../parts.js";
import { ask } from "../server.js";
import { table } from "../table.js";
import { INVISIBLE, bytes, escaped, instant, several } from "../text.js";
import { bodyOf, properties } from "./body.js";

/**
 * @typedef {{id: string, place: string, topic: string, origin: string, broker: string, queue: number, offset: number, tag: string, keys: string,
 *   stored: number, tries: number, size: number, preview: string, is_raw: boolean,
 *   waits_for: "delayed" | "transaction" | null, is_resent: boolean, skipped?: number}} Line
 */

/**
 * The page of a message: by its place, and by its unique key should it lie elsewhere by then.
 * @param {{topic: string, place: string, id: string}} row
 */
export const pageOf = (row) => `${to("message", row.topic, row.place)}${row.id === row.place ? "" : `?key=${encodeURIComponent(row.id)}`}`;

/**
 * The list of one queue's messages from an offset on.
 * @param {string} topic
 * @param {{broker: string, queue: number, offset: number}} place
 */
export const browse = (topic, { broker, queue, offset }) => `#/messages?${new URLSearchParams({ topic, by: "offset", broker, queue: `${queue}`, offset: `${offset}` })}`;

/** A message that is not in its topic has no queue and no offset there. */
const WAITS = { delayed: t("delayed"), transaction: t("not committed") };

/** @type {import("../table.js").Column<Line>[]} */
const COLUMNS = [
  { name: t("Stored"), kind: "time", by: (row) => row.stored, of: (row) => h("a", { href: pageOf(row) }, time(row.stored)) },
  { name: t("Queue"), kind: "wide", by: (row) => `${row.broker} ${row.queue}`, of: (row) => (row.waits_for ? row.broker : `${row.broker} ${row.queue}`) },
  { name: t("Offset"), kind: "number", by: (row) => row.offset, of: (row) => (row.waits_for ? state("calm", WAITS[row.waits_for]) : [row.is_resent && [state("good", t("resent")), " "], row.offset]) },
  { name: t("Tag"), kind: "wide", by: (row) => row.tag, of: (row) => clipped(row.tag) },
  { name: t("Keys"), kind: "wide", by: (row) => row.keys, of: (row) => clipped(row.keys) },
  { name: t("Body"), kind: "body preview", of: (row) => (row.is_raw ? state("warn", t("compressed body cannot be expanded")) : row.preview.replace(INVISIBLE, escaped)) },
  { name: t("Size"), kind: "number wide", by: (row) => row.size, of: (row) => bytes(row.size) },
];

/**
 * The mark above the last row that a live tail has read before it skipped messages.
 * @param {Line} row
 */
const gap = ({ skipped }) => skipped && t("{0} skipped here.", several(skipped, "message"));

/**
 * Asks for a message, and returns the function that draws it.
 * @param {Line} row
 * @returns {Promise<() => unknown>}
 */
async function expanded(row) {
  try {
    /** @type {import("./body.js").Whole} */
    const message = await ask("content", { topic: row.topic, id: row.place, key: row.id });
    const body = bodyOf(message);
    return () => [
      facts({
        [t("Id")]: h("a", { href: pageOf(row) }, message.id),
        [t("Queue")]: !row.waits_for && h("a", { href: browse(row.topic, row) }, t("{0} {1}, offset {2}", row.broker, row.queue, row.offset)),
        [t("Born time")]: instant(message.born),
        [t("Born host")]: message.born_host,
        [t("Retries")]: message.tries || "",
      }),
      h("div", { class: "pair" }, body(), properties(message)),
    ];
  } catch (error) {
    return () => h("p", { class: "problem", role: "alert" }, /** @type {Error} */ (error).message);
  }
}

/** The state of one list: which of its rows are expanded. */
export function lines() {
  /** @type {Map<string, () => unknown>} */
  const open = new Map();
  const loading = () => h("p", { class: "empty" }, t("Loading…"));
  /** @param {Line} row */
  const keyOf = (row) => `${row.broker} ${row.place}`;
  /** @param {Line} row */
  const details = (row) => ({
    key: keyOf(row),
    content: open.get(keyOf(row))?.(),
    toggle: async () => {
      if (!open.delete(keyOf(row))) {
        open.set(keyOf(row), loading);
        redraw();
        const draw = await expanded(row);
        if (open.has(keyOf(row))) open.set(keyOf(row), draw);
      }
      redraw();
    },
  });
  return {
    /** Whether the reader has expanded a row, which new messages must not push away. */
    isRead: () => open.size > 0,
    /** @type {(rows: Line[], empty?: string, more?: import("../table.js").Column<Line>[]) => unknown} */
    draw: (rows, empty = t("No messages found."), more = []) => {
      const listed = new Set(rows.map(keyOf));
      [...open.keys()].filter((key) => !listed.has(key)).forEach((key) => open.delete(key));
      return table([...COLUMNS, ...more], rows, empty, { details, gap });
    },
  };
}
