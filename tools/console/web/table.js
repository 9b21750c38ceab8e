// @ts-check
// Tables, and their order. The server sorts a list that it cuts into pages, and the browser any other.

import { h, redraw } from "./dom.js";
import { t } from "./language.js";

/**
 * @template Row
 * @typedef {object} Column
 * @property {string} name
 * @property {(row: Row) => unknown} of Makes a cell.
 * @property {string} [kind] `number`, `text` (wraps), `act` (buttons), `time`. Where the screen is narrow, `wide` is left out, `title` is
 *   bold, and `named` bears the column's name.
 * @property {string | ((row: Row) => string | number | null | undefined)} [by] The server's name for the column, or a row's value in it.
 */
/**
 * @template Row
 * @typedef {object} Options
 * @property {{set: (values: object) => void}} [route] For a list that the server sorts.
 * @property {string} [sort] The column by which it does so by default.
 * @property {unknown} [caption]
 * @property {(row: Row) => unknown} [gap] The text of a line above a row, if rows are missing there.
 * @property {(row: Row) => {key: string, toggle: () => void, content: unknown}} [details] What lies under a row while it is expanded.
 */

/**
 * The orders that the reader has chosen for tables that the browser sorts, by their headings.
 * @type {Map<string, {at: number, isReversed: boolean}>}
 */
const chosen = new Map();
addEventListener("hashchange", () => chosen.clear());

const collator = new Intl.Collator(undefined, { numeric: true });

/**
 * As on the server, texts rise and numbers fall.
 * @type {(one: unknown, other: unknown) => number}
 */
const compare = (one, other) => (typeof one === "string" ? collator.compare(one, String(other ?? "")) : Number(other ?? -1) - Number(one ?? -1));

/**
 * The column by which a table is sorted, and the function that changes it.
 * @template Row
 * @param {Column<Row>[]} columns
 * @param {Options<Row>} options
 * @returns {{at: number, isReversed: boolean, choose: (at: number, isReversed: boolean) => void}}
 */
function orderOf(columns, { route, sort }) {
  if (route) {
    const values = new URLSearchParams(location.hash.split("?")[1]);
    return {
      at: columns.findIndex(({ by }) => by === (values.get("sort") ?? sort)),
      isReversed: values.has("reverse"),
      choose: (at, isReversed) => route.set({ sort: columns[at].by, reverse: isReversed && "1", from: "" }),
    };
  }
  const key = columns.map(({ name }) => name).join();
  return {
    at: -1,
    isReversed: false,
    ...chosen.get(key),
    choose: (at, isReversed) => {
      chosen.set(key, { at, isReversed });
      redraw();
    },
  };
}

/**
 * @template Row
 * @param {Column<Row>[]} columns
 * @param {Row[]} rows
 * @param {string} [empty]
 * @param {Options<Row>} [options]
 */
export function table(columns, rows, empty = t("No entries."), options = {}) {
  if (!rows.length) return h("p", { class: "empty" }, empty);
  const order = orderOf(columns, options);
  const by = columns[order.at]?.by;
  const sorted = typeof by === "function" ? rows.toSorted((one, other) => compare(by(one), by(other)) * (order.isReversed ? -1 : 1)) : rows;
  // Without a column that takes the spare room an empty one does, so that names and numbers stand beside each other.
  const isPlain = !columns.some(({ kind = "" }) => /body|act|text/.test(kind));
  // On a phone such a table does not fit: each row becomes a few lines.
  const isStacked = columns.some(({ kind = "" }) => /body|act|text/.test(kind) && !kind.includes("wide"));

  /** @type {(column: Column<Row>, at: number) => unknown} */
  const head = ({ name, kind = "", by: sorts }, at) => {
    const [isChosen, falls] = [at === order.at, /number|time/.test(kind)];
    const direction = falls === order.isReversed ? "ascending" : "descending";
    return h("th", { class: kind, scope: "col", "aria-sort": isChosen && direction },
      sorts ? h("button", { type: "button", class: "sort", onclick: () => order.choose(at, isChosen && !order.isReversed) }, name) : name);
  };
  /** @param {Row} row */
  const line = (row) => {
    const details = options.details?.(row);
    /** @param {{target: Element}} event */
    const onclick = ({ target }) => target.closest("a, button, input") || getSelection()?.toString() || details?.toggle();
    const handle = details && h("button", { type: "button", class: "fold", "aria-expanded": String(Boolean(details.content)), "aria-label": t("Fold or unfold"), onclick: details.toggle });
    const gap = options.gap?.(row);
    return [
      gap && h("tr", { class: "gap", "data-key": `${details?.key} gap` }, h("td", { colspan: columns.length }, gap)),
      h("tr", details && { class: "expands", "data-key": details.key, onclick },
        columns.map(({ name, of, kind }, at) => h("td", { class: kind, "data-name": name }, at === 0 && handle, of(row))), isPlain && h("td", { class: "rest" })),
      details?.content && h("tr", { class: "details", "data-key": `${details.key} details` }, h("td", { colspan: columns.length }, details.content)),
    ];
  };
  return h("div", { class: isStacked ? "table stacked" : "table" }, h("table", {},
    options.caption && h("caption", {}, options.caption),
    h("thead", {}, h("tr", {}, columns.map(head), isPlain && h("th", { class: "rest" }))),
    h("tbody", {}, sorted.map(line))));
}
