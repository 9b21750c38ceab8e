// @ts-check
// The connected producers.

import { h } from "../dom.js";
import { filtered, heading, missing, pager, search, table, to, unless } from "../parts.js";
import { ask } from "../server.js";
import { moment } from "../text.js";
import { library } from "./members.js";

/** @typedef {import("./members.js").Client & {groups: string[], brokers: string[], seen: number}} Producer */

const SHOWN = 50;

/** @type {import("../parts.js").Column<Producer>[]} */
const COLUMNS = [
  { name: "Client", kind: "text", of: (row) => row.id },
  {
    name: "Group or topic",
    kind: "text",
    of: (row) => row.groups.map((name) => h("div", {}, h("span", { class: "dim" }, row.is_grpc ? "topic " : "group "),
      row.is_grpc ? h("a", { href: to("topic", name) }, name) : name)),
  },
  { name: "Address", kind: "wide", of: (row) => row.address },
  { name: "Library", kind: "wide", of: library },
  { name: "Brokers", kind: "text wide", of: (row) => row.brokers.join(", ") },
  { name: "Last heartbeat", kind: "wide", of: (row) => moment(row.seen) },
];

/** @param {import("../parts.js").Route} route */
export default function producers(route) {
  return {
    title: "Producers",
    every: 5000,
    load: () => ask("producers", { ...filtered(), count: SHOWN }),
    /** @param {import("../parts.js").Rows<Producer>} data */
    draw: ({ total, rows, late }) => {
      const { text, from } = filtered();
      return [
        heading("Producers"),
        h("div", { class: "tools" }, search(text, "Filter by client, address, group or topic", (value) => route.set({ text: value, from: "" }))),
        missing(late),
        table(COLUMNS, rows, unless(late, text ? `No producers match “${text}”.` : "No producers connected.")),
        pager(total, Number(from), SHOWN, (next) => route.set({ from: next || "" })),
        h("p", { class: "empty" }, "A remoting producer is listed from its first heartbeat, up to 30 s after its first send. A gRPC producer is listed once it has announced a topic."),
      ];
    },
  };
}
