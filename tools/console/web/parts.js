// What several pages are made of.

import { h } from "./dom.js";
import { heard, t } from "./language.js";
import { ageOf } from "./server.js";
import { count, field, instant, isToday, span, zone } from "./text.js";

/**
 * @typedef {{parts: string[], values: Record<string, string>, mayChange: boolean, mayRead: boolean, started: number, set: (values: object) => void, refresh: () => void}} Route
 * @typedef {Record<string, number | string | null>} Late By broker: the time of the answer that is shown, 0 if there is none, why it refused,
 *   or `null` if the page's topic is not readable there.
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

/** The time of a message in a table. A narrow screen leaves out today's date. */
export function time(ms) {
  const [day, ...rest] = instant(ms).split(" ");
  return rest.length ? h("time", {}, h("span", { class: isToday(ms) ? "day wide" : "day" }, `${day} `), rest[0], h("span", { class: "zone" }, ` ${rest[1]}`)) : day;
}

/** Names and values beside each other. */
export const facts = (pairs, kind = "") => h("dl", { class: `facts ${kind}` }, Object.entries(pairs).map(([name, value]) =>
  value !== undefined && value !== null && value !== "" && value !== false && h("div", {}, h("dt", {}, name), h("dd", {}, value))));

/**
 * A setting in words: one text if all brokers agree, else one per broker.
 * @template Settings
 * @param {Record<string, Settings>} brokers
 * @param {(settings: Settings) => string} word
 */
export function setting(brokers, word) {
  const all = Object.entries(brokers).map(([broker, settings]) => [broker, word(settings)]);
  return all.every(([, one]) => one === all[0][1]) ? all[0][1] : all.map(([broker, one]) => t("{0} on {1}", one || "–", broker)).join(", ");
}

/**
 * A button of a pager. It shows the top of the new page, and keeps the keyboard's focus, which a `disabled` one would lose.
 * @param {unknown} go The function that turns the page, if there is one in this direction.
 */
export const pageButton = (text, go) => h("button", {
  type: "button", "data-key": text, "aria-disabled": !go && "true",
  onclick: (event) => {
    if (!go) return;
    event.target.closest("section, main").scrollIntoView();
    go();
  },
}, text);

/**
 * Steps through a long list.
 * @param {(from: number) => void} go Gets the first row of the part to show.
 */
export function pager(total, from, shown, go) {
  if (total <= shown && from === 0) return null;
  const last = Math.min(from + shown, total);
  return h("nav", { class: "pager", "data-key": "pager", "aria-label": t("Pagination") },
    pageButton(t("Previous"), from > 0 && (() => go(Math.max(0, from - shown)))),
    h("span", {}, t("{0} to {1} of {2}", count(from + 1), count(last), count(total))),
    pageButton(t("Next"), last < total && (() => go(from + shown))));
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
      // The reader may have left the page meanwhile.
      waiting = setTimeout(() => event.target.isConnected && change(text), 200);
    },
  });
}

/**
 * A field for a time in the browser's zone. The time is `NaN` while the field is empty or incomplete.
 * @param {(ms: number) => void} change
 */
export const timeField = (ms, label, change) => h("span", { class: "when", "data-key": "time" },
  h("input", { type: "datetime-local", step: 0.001, "data-keep": "", "aria-label": label, value: Number.isNaN(ms) ? "" : field(ms), onchange: (event) => change(new Date(event.target.value).getTime()) }),
  h("small", {}, zone(ms || Date.now())));

/** A choice. `options` are `[value, text]`. */
export const choice = (value, options, label, change) => h("select", { "aria-label": label, onchange: (event) => change(event.target.value) },
  options.map(([key, text]) => h("option", { value: key, selected: key === value }, text)));

/** Says which brokers did not answer, and which refused. Brokers that refused for the same cause share a line. */
export function missing(late) {
  const all = Object.entries(late ?? {});
  const [refused, silent] = [all.filter(([, gap]) => typeof gap === "string"), all.filter(([, gap]) => typeof gap === "number")];
  const unreadable = all.filter(([, gap]) => gap === null).map(([broker]) => broker);
  const causes = Map.groupBy(refused, ([, reason]) => reason.split(". (")[0]);
  return [
    [...causes.values()].map((same) => h("p", { class: "trouble", role: "alert" }, t("{0} refused a request of this page. {1}", same.map(([broker]) => broker).join(", "), same[0][1]))),
    unreadable.length > 0 && h("p", { class: "late", role: "status" }, t("The topic is not readable on {0}.", unreadable.join(", "))),
    silent.length > 0 && h("p", { class: "late", role: "status" },
      silent.map(([broker, since]) => [since ? t("{0} did not respond: its data is {1} old.", heard(broker), span(ageOf(since))) : t("{0} did not respond: its data is missing.", heard(broker)), " "])),
  ];
}

/** Whether a page lacks all data of a broker. */
export const isIncomplete = (late) => Object.values(late ?? {}).some((gap) => !gap || typeof gap === "string");

/** The text for an empty list, unless the list may be empty only for lack of data. */
export const unless = (late, text) => (isIncomplete(late) ? t("Unknown: the data is incomplete.") : text);

/**
 * A sum over the brokers. While the data of one is missing it is a lower limit, or a dash in place of 0.
 * @param {Late} late
 * @param {number | null | undefined} number
 * @param {(number: any) => string} [show]
 */
export function atLeast(late, number, show = count) {
  if (!isIncomplete(late)) return show(number);
  return number ? `≥ ${show(number)}` : count(null);
}

/** A figure of a poll says its age from this one on. The polls of a large cluster are far apart. */
const AGED_MS = 15000;

/**
 * The lag of a polled group; a dash if it is unknown, or the group has no committed offsets, such as a broadcasting one.
 * `late` is that of the page: the poll knows nothing of a broker name that was down before the console started.
 */
export function lag(group, late) {
  const isPart = isIncomplete(group?.late) || isIncomplete(late);
  if (!group?.topics.length || (isPart && !group.lag)) return count(null);
  return [isPart && "≥ ", count(group.lag), ageOf(group.at) > AGED_MS && h("small", {}, t("as of {0} ago", span(ageOf(group.at))))];
}

/** A word with a colour: `good`, `warn`, `bad` or `calm`. */
export const state = (kind, text) => h("span", { class: `state ${kind}` }, text);
