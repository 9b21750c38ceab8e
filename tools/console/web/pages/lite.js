// @ts-check
// The lite topics of a parent: those with the most lag, or one of them with its groups.

import { h } from "../dom.js";
import { t } from "../language.js";
import { atLeast, bounded, choice, clipped, facts, heading, missing, search, section, time, to, unless } from "../parts.js";
import { ageOf, ask } from "../server.js";
import { table } from "../table.js";
import { count, several, span } from "../text.js";

/**
 * @typedef {{broker: string, is_chosen: boolean, min: number, max: number, last: number}} Place
 * @typedef {{client: string, open: number, until: number}} Holder
 * @typedef {{group: string, broker: string, offset: number | null, lag: number, since: number, subscribers: string[], holder: Holder | null}} Reader
 * @typedef {{name: string, broker: string, lag: number, since: number}} Behind
 * @typedef {{name: string, broker: string, max: number, last: number}} Match
 * @typedef {{found: Match[], is_partial: boolean, unclaimed: number}} Search
 * @typedef {{parents: string[], parent: string | null, lite_topics: number, expiration_minutes: number, invalid: string | null, places: Place[],
 *   search: Search, readers: Reader[], groups: Record<string, {lag: number, longest: Behind[]}>, late: import("../parts.js").Late}} Lite
 */

/**
 * The page of a parent topic, or of one of its lite topics.
 * @param {string} topic
 * @param {string} [name]
 */
export const litePage = (topic, name) => `#/lite?${new URLSearchParams(name ? { topic, name } : { topic })}`;

const selected = () => {
  const values = new URLSearchParams(location.hash.split("?")[1]);
  return { topic: values.get("topic") ?? "", name: values.get("name") ?? "" };
};

/** @param {{lag: number, since: number}} row */
const waited = ({ lag, since }) => (lag > 0 && since > 0 ? span(ageOf(since)) : "–");

/** @param {Reader} row */
function subscribers({ subscribers: all }) {
  if (!all.length) return h("span", { class: "dim" }, t("none"));
  return all[0] === "*" ? t("all clients (wildcard)") : bounded(all.map((id) => h("div", {}, id)));
}

/** @param {Reader} row */
function delivery({ holder }) {
  if (!holder) return h("span", { class: "dim" }, t("none"));
  const left = -ageOf(holder.until);
  return [clipped(holder.client), h("div", { class: "dim" }, `${several(holder.open, "message")}, ${left > 0 ? t("invisible for {0}", span(left)) : t("visible again")}`)];
}

/** @type {import("../table.js").Column<Place>[]} */
const PLACES = [
  { name: t("Broker"), by: (row) => row.broker, of: (row) => [row.broker, !row.is_chosen && h("span", { class: "dim" }, t(" (gets no new messages)"))] },
  { name: t("Min offset"), kind: "number", of: (row) => count(row.min) },
  { name: t("Max offset"), kind: "number", of: (row) => count(row.max) },
  { name: t("Last message"), kind: "text", of: (row) => (row.max > 0 ? time(row.last) : t("none yet, or expired")) },
];

/** @type {import("../table.js").Column<Reader>[]} */
const READERS = [
  { name: t("Group"), by: (row) => row.group, of: (row) => h("a", { href: to("group", row.group) }, row.group) },
  { name: t("Broker"), kind: "wide", by: (row) => row.broker, of: (row) => row.broker },
  { name: t("Lag"), kind: "number", by: (row) => row.lag, of: (row) => count(row.lag) },
  { name: t("Offset"), kind: "number wide", of: (row) => count(row.offset) },
  { name: t("Waiting for"), kind: "number wide", of: waited },
  { name: t("Open delivery"), of: delivery },
  { name: t("Subscribers"), kind: "text", of: subscribers },
];

/**
 * @param {string} parent
 * @returns {import("../table.js").Column<Behind>[]}
 */
const ranking = (parent) => [
  { name: t("Lite topic"), by: (row) => row.name, of: (row) => h("a", { href: litePage(parent, row.name) }, row.name) },
  { name: t("Lag"), kind: "number", by: (row) => row.lag, of: (row) => count(row.lag) },
  { name: t("Waiting for"), kind: "number", of: waited },
  { name: t("Broker"), kind: "wide", by: (row) => row.broker, of: (row) => row.broker },
];

/**
 * @param {Lite} data
 * @param {string} parent
 */
function lags(data, parent) {
  const groups = Object.entries(data.groups);
  if (!groups.length) return h("p", { class: "empty" }, unless(data.late, t("No lite group is bound to this topic.")));
  return groups.map(([name, { lag, longest }]) => section(
    [h("a", { href: to("group", name) }, name), lag > 0 && t(": lag of {0}, the most in", several(lag, "message"))],
    table(ranking(parent), longest, unless(data.late, data.search.unclaimed ? t("No lag in the lite topics that it has subscribed to.") : t("No lag.")))));
}

/**
 * The lite topics whose names contain the text of the search.
 * @param {Lite} data
 * @param {string} parent
 */
const matches = ({ search: { found, is_partial: isPartial }, late }, parent) => section(t("Lite topics"),
  table([
    { name: t("Lite topic"), by: (row) => row.name, of: (row) => h("a", { href: litePage(parent, row.name) }, row.name) },
    { name: t("Max offset"), kind: "number", by: (row) => row.max, of: (row) => count(row.max) },
    { name: t("Last message"), kind: "time", by: (row) => row.last, of: (row) => time(row.last) },
    { name: t("Broker"), kind: "wide", by: (row) => row.broker, of: (row) => row.broker },
  ], found, isPartial ? t("Unknown: the data is incomplete.") : unless(late, t("No lite topics found."))),
  isPartial && h("p", { class: "empty" }, t("There may be more. Enter a longer part of the name, or the whole name.")));

/** @param {import("../parts.js").Route} route */
export default function lite(route) {
  return {
    title: t("Lite topics"),
    every: 3000,
    load: () => ask("lite", selected()),
    /** @param {Lite} data */
    draw: (data) => {
      const [{ name }, { parent }] = [selected(), data];
      if (!parent) return [heading(t("Lite topics")), missing(data.late), h("p", { class: "empty" }, unless(data.late, t("No topic has the type LITE.")))];
      const others = data.search.found.filter((one) => one.name !== name);
      const isOnlyPart = others.length > 0 && data.places.every((place) => place.max === 0) && data.readers.every((reader) => !reader.subscribers.length);
      return [
        heading(t("Lite topics"), h("a", { class: "button", href: to("topic", parent) }, t("Parent topic"))),
        h("div", { class: "tools" },
          choice(parent, data.parents.map((one) => [one, one]), t("Parent topic"), (/** @type {string} */ topic) => route.set({ topic })),
          search(name, t("Name of a lite topic"), (value) => route.set({ name: value.trim() }))),
        missing(data.late),
        facts({ [t("Lite topics")]: atLeast(data.late, data.lite_topics), [t("Expire after")]: data.expiration_minutes > 0 ? t("{0} without a message", span(data.expiration_minutes * 60000)) : t("never") }),
        data.invalid && h("p", { class: "trouble", role: "alert" }, data.invalid),
        data.search.unclaimed > 0 && h("p", { class: "late" }, t("Lite topics that no group has subscribed to have {0}.", several(data.search.unclaimed, "message"))),
        !name && lags(data, parent),
        !data.invalid && (!name || others.length > 0) && matches(data, parent),
        name && !data.invalid && !isOnlyPart && [
          section(name, table(PLACES, data.places, unless(data.late, t("No broker has it, and none takes its messages.")))),
          section(t("Groups"), table(READERS, data.readers, unless(data.late, t("No lite group is bound to this topic.")))),
        ],
      ];
    },
  };
}
