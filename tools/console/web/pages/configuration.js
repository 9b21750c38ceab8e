// The settings of all brokers, first those that differ from their defaults.

import { h } from "../dom.js";
import { findings } from "../findings.js";
import { around, t } from "../language.js";
import { choice, filtered, heading, missing, search, unless } from "../parts.js";
import { ask } from "../server.js";
import { table } from "../table.js";
import { several } from "../text.js";

const WHICH = [["", t("Differs from the default")], ["mixed", t("Differs between brokers")], ["identity", t("Names, ports and paths")], ["unknown", t("Default unknown")], ["all", t("All settings")]];

const isUnknown = (key) => key.values.some((value, at) => value !== null && key.defaults[at] === null);
const isPending = (key) => key.pending.some((value) => value !== null);
const FILTERS = {
  "": (key) => key.is_changed || isPending(key),
  mixed: (key) => key.is_mixed && !key.is_identity,
  identity: (key) => key.is_identity,
  unknown: isUnknown,
  all: () => true,
};

/** `broker-a, broker-b n0`: a broker name stands for all its replicas. */
function names(some, replicas) {
  const isWhole = (broker) => replicas.every((replica) => replica.broker !== broker || some.includes(replica));
  return [...new Set(some.map(({ broker, name }) => (isWhole(broker) ? broker : `${broker} ${name}`)))].join(", ");
}

/** Each value once, with the replicas that have it unless all do. */
function grouped(values, replicas) {
  const distinct = [...new Set(values)].filter((value) => value !== null);
  return distinct.map((value) => {
    const some = replicas.filter((_, at) => values[at] === value);
    return h("div", {}, value === "" ? h("span", { class: "dim" }, t("empty")) : h("code", {}, value), some.length < replicas.length && h("small", {}, t("on {0}", names(some, replicas))));
  });
}

/** The values in force, and those that wait for a restart. */
const current = (key, replicas) => [
  grouped(key.values, replicas),
  isPending(key) && h("div", { class: "pending" }, h("span", { class: "mixed" }, t("after a restart:")), grouped(key.pending, replicas)),
];

/** The settings of one broker name's processes. */
function only(broker, { replicas, keys, late }) {
  const own = (all) => all.filter((_, at) => replicas[at].broker === broker);
  const narrowed = (key) => {
    const [values, defaults] = [own(key.values), own(key.defaults)];
    const isChanged = values.some((value, at) => value !== null && defaults[at] !== null && value !== defaults[at]);
    return { ...key, values, defaults, pending: own(key.pending), is_changed: isChanged, is_mixed: new Set(values.filter((value) => value !== null)).size > 1 };
  };
  return { replicas: own(replicas), keys: keys.map(narrowed).filter((key) => key.values.some((value) => value !== null)), late };
}

export default function configuration(route) {
  return {
    title: t("Configuration"),
    every: 10000,
    load: async () => {
      const [all, { broker }] = [await ask("configuration"), filtered()];
      return { ...all, ...(broker && only(broker, all)), brokers: [...new Set(all.replicas.map((replica) => replica.broker))] };
    },
    draw: ({ replicas, keys, late, brokers, ...found }) => {
      const [{ which = "", broker = "" }, text] = [filtered(), filtered().text.trim()];
      // A reader who types a name looks for that setting, whatever its value.
      const isShown = (text && !which ? undefined : FILTERS[which]) ?? FILTERS.all;
      const rows = keys.filter((key) => isShown(key) && key.name.toLowerCase().includes(text.toLowerCase()));
      const [unknown, foreign] = [keys.filter(isUnknown).length, replicas.filter((replica) => replica.is_foreign)];
      const none = text ? t("No settings match “{0}”.", text) : which ? t("No such settings.") : t("No setting differs from its default.");
      return [
        heading(t("Configuration")),
        h("div", { class: "tools" }, search(text, t("Filter by name"), (value) => route.set({ text: value })), choice(which, WHICH, t("Settings to show"), (value) => route.set({ which: value })),
          choice(broker, [["", t("All brokers")], ...brokers.map((name) => [name, name])], t("Broker"), (value) => route.set({ broker: value }))),
        missing(late),
        findings(found),
        table([
          { name: t("Setting"), kind: "text title described", by: (key) => key.name, of: (key) => [h("code", {}, key.name), key.description && h("p", { class: "description" }, key.description)] },
          { name: t("Value"), kind: "text named", of: (key) => current(key, replicas) },
          { name: t("Default"), kind: "text named", of: (key) => (key.default === null ? h("span", { class: "dim" }, t("unknown")) : grouped(key.defaults, replicas)) },
        ], rows, replicas.length ? unless(late, none) : t("No broker has responded.")),
        h("p", { class: "empty" }, around(t("To change a setting, run {}. It says whether the setting needs a restart."), h("code", {}, "mqadmin updateBrokerConfig -c CLUSTER -a true -k KEY -v VALUE"))),
        which === "mixed" && h("p", { class: "empty" }, around(t("Not listed: {}, in which brokers are expected to differ."),
          h("a", { href: `#/configuration?${new URLSearchParams({ which: "identity", broker })}` }, t("names, ports and paths")))),
        !which && !text && unknown > 0 && h("p", { class: "empty" }, around(t("Not compared: {} whose default depends on the broker's host, or that this version does not have."),
          h("a", { href: `#/configuration?${new URLSearchParams({ which: "unknown", broker })}` }, several(unknown, "setting")))),
        foreign.length > 0 && h("p", { class: "empty" }, t("The defaults are Trireme's. A few of RocketMQ's ({0}) are different.", names(foreign, replicas))),
      ];
    },
  };
}
