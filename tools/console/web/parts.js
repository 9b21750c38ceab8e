// What several pages are made of.

import { h } from "./dom.js";
import { count, span } from "./text.js";

/**
 * @typedef {{parts: string[], values: Record<string, string>, mayChange: boolean, started: number, set: (values: object) => void, refresh: () => void}} Route
 * @typedef {Record<string, number | string>} Late By broker: the time of the answer that is shown, 0 if there is none, or why it refused.
 */
/**
 * @template Row
 * @typedef {{name: string, kind?: string, of: (row: Row) => unknown}} Column
 */
/**
 * @template Row
 * @typedef {{total: number, rows: Row[], late: Late}} Rows
 */

/** The filter of a list, as the address has it now. */
export const filtered = () => ({ text: "", from: "0", ...Object.fromEntries(new URLSearchParams(location.hash.split("?")[1])) });

/** The address of a page: `to("topic", name)`. */
export const to = (...parts) => `#/${parts.map(encodeURIComponent).join("/")}`;

/** A heading with what can be done beside it. */
export const heading = (title, ...actions) => h("header", { class: "head" }, h("h1", {}, title), h("div", { class: "actions" }, actions));

export const section = (title, ...children) => h("section", {}, h("h2", {}, title), children);

export const button = (text, onclick, kind = "") => h("button", { type: "button", class: kind, onclick }, text);

/** A text of any length that a client chose: a few lines of it, and the rest by scrolling. */
export const bounded = (...children) => h("div", { class: "bounded" }, children);

/** The same on one line; the tooltip has all of it. */
export const clipped = (text) => text && h("span", { class: "clipped", title: text }, text);

/** Names and values beside each other. */
export const facts = (pairs) => h("dl", { class: "facts" }, Object.entries(pairs).map(([name, value]) =>
  value !== undefined && value !== null && value !== "" && value !== false && h("div", {}, h("dt", {}, name), h("dd", {}, value))));

/**
 * A table. A column is `{name, of, kind}`: `of` makes a cell of a row, `kind` may be `number`, `text` (wraps) and
 * `wide` (left out where the screen is narrow).
 */
export function table(columns, rows, empty = "No entries.") {
  if (!rows.length) return h("p", { class: "empty" }, empty);
  // What nobody needs is on the right, so that names and numbers stand beside each other.
  const rest = !columns.some(({ kind }) => /body|value|act|text/.test(kind));
  return h("div", { class: "table" }, h("table", {},
    h("thead", {}, h("tr", {}, columns.map(({ name, kind }) => h("th", { class: kind, scope: "col" }, name)), rest && h("th", { class: "rest" }))),
    h("tbody", {}, rows.map((row) => h("tr", {}, columns.map(({ of, kind }) => h("td", { class: kind }, of(row))), rest && h("td", { class: "rest" }))))));
}

/**
 * Steps through a long list.
 * @param {(from: number) => void} go Gets the first row of the part to show.
 */
export function pager(total, from, shown, go) {
  if (total <= shown && from === 0) return null;
  const last = Math.min(from + shown, total);
  return h("nav", { class: "pager", "aria-label": "Pagination" },
    h("button", { type: "button", disabled: from === 0, onclick: () => go(Math.max(0, from - shown)) }, "Previous"),
    h("span", {}, `${count(from + 1)} to ${count(last)} of ${count(total)}`),
    h("button", { type: "button", disabled: last >= total, onclick: () => go(from + shown) }, "Next"));
}

/**
 * A field that reports its text when the user pauses.
 * @param {(text: string) => void} change
 */
export function search(value, placeholder, change) {
  let waiting;
  return h("input", {
    type: "search", class: "search", value, placeholder, "aria-label": placeholder, "data-keep": "", spellcheck: "false",
    oninput: (event) => {
      clearTimeout(waiting);
      const text = event.target.value;
      waiting = setTimeout(() => change(text), 200);
    },
  });
}

/** A choice. `options` are `[value, text]`. */
export const choice = (value, options, label, change) => h("select", { "aria-label": label, onchange: (event) => change(event.target.value) },
  options.map(([key, text]) => h("option", { value: key, selected: key === value }, text)));

/** Says which brokers did not answer, and which refused. Brokers that refused for the same cause share a line. */
export function missing(late) {
  const all = Object.entries(late ?? {});
  const [refused, silent] = [all.filter(([, gap]) => typeof gap === "string"), all.filter(([, gap]) => typeof gap !== "string")];
  const causes = Map.groupBy(refused, ([, reason]) => reason.split(". (")[0]);
  return [
    [...causes.values()].map((same) => h("p", { class: "trouble", role: "alert" }, `${same.map(([broker]) => broker).join(", ")} refused a request of this page. ${same[0][1]}`)),
    silent.length > 0 && h("p", { class: "late", role: "status" },
      silent.map(([broker, since]) => `${broker} did not respond: ${since ? `its data is ${span(Date.now() - since)} old` : "its data is missing"}. `)),
  ];
}

/** Whether a page lacks all data of a broker. */
export const isIncomplete = (late) => Object.values(late ?? {}).some((gap) => gap === 0 || typeof gap === "string");

/** The text for an empty list, unless the list may be empty only for lack of data. */
export const unless = (late, text) => (isIncomplete(late) ? "Unknown: the data is incomplete." : text);

/** The lag of a polled group; a dash for one without committed offsets, such as a broadcasting one. */
export const lag = (group) => count(group?.topics.length ? group.lag : null);

/** A word with a colour: `good`, `warn`, `bad` or `calm`. */
export const state = (kind, text) => h("span", { class: `state ${kind}` }, text);
