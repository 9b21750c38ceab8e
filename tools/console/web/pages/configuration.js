// The settings of all brokers, first those that differ from their defaults.

import { h } from "../dom.js";
import { choice, filtered, heading, missing, search, table, unless } from "../parts.js";
import { ask } from "../server.js";
import { several } from "../text.js";

const WHICH = [["", "Differs from the default"], ["mixed", "Differs between brokers"], ["unknown", "Default unknown"], ["all", "All settings"]];

const isUnknown = (key) => key.values.some((value, at) => value !== null && key.defaults[at] === null);
const FILTERS = { "": (key) => key.is_changed, mixed: (key) => key.is_mixed, unknown: isUnknown, all: () => true };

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
    return h("div", {}, value === "" ? h("span", { class: "dim" }, "empty") : h("code", {}, value), some.length < replicas.length && h("small", {}, `on ${names(some, replicas)}`));
  });
}

export default function configuration(route) {
  return {
    title: "Configuration",
    every: 10000,
    load: () => ask("configuration"),
    draw: ({ replicas, keys, late }) => {
      const { which = "", text } = filtered();
      const rows = keys.filter((key) => (FILTERS[which] ?? FILTERS.all)(key) && key.name.toLowerCase().includes(text.toLowerCase()));
      const [unknown, foreign] = [keys.filter(isUnknown).length, replicas.filter((replica) => replica.is_foreign)];
      const none = text ? `No settings match “${text}”.` : which ? "No such settings." : "No setting differs from its default.";
      return [
        heading("Configuration"),
        h("div", { class: "tools" }, search(text, "Filter by name", (value) => route.set({ text: value })), choice(which, WHICH, "Settings to show", (value) => route.set({ which: value }))),
        missing(late),
        table([
          { name: "Setting", kind: "text", of: (key) => h("code", {}, key.name) },
          { name: "Value", kind: "text", of: (key) => grouped(key.values, replicas) },
          { name: "Default", kind: "text", of: (key) => (key.default === null ? h("span", { class: "dim" }, "unknown") : grouped(key.defaults, replicas)) },
        ], rows, replicas.length ? unless(late, none) : "No broker has responded."),
        !which && unknown > 0 && h("p", { class: "empty" }, "Not compared: ", h("a", { href: "#/configuration?which=unknown" }, several(unknown, "setting")),
          " whose default depends on the broker's host, or that this version does not have."),
        foreign.length > 0 && h("p", { class: "empty" }, `The defaults are Trireme's. A few of RocketMQ's (${names(foreign, replicas)}) are different.`),
      ];
    },
  };
}
