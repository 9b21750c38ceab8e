// @ts-check
// The connected producers.

import { h } from "../dom.js";
import { t } from "../language.js";
import { filtered, heading, missing, pager, search, to, unless } from "../parts.js";
import { ask } from "../server.js";
import { table } from "../table.js";
import { moment } from "../text.js";
import { library } from "./members.js";

/** @typedef {import("./members.js").Client & {groups: string[], brokers: string[], seen: number}} Producer */

const SHOWN = 50;

/**
 * A console introduces itself to the brokers as a Java client, so only its producer group tells it from one.
 * @param {Producer} producer
 */
const libraryOf = (producer) => (producer.groups.includes("CONSOLE_PRODUCER") ? t("Trireme console") : library(producer));

/** @type {import("../table.js").Column<Producer>[]} */
const COLUMNS = [
  { name: t("Client"), kind: "text", by: "id", of: (row) => row.id },
  {
    name: t("Group or topic"),
    kind: "text",
    by: "groups",
    of: (row) => row.groups.map((name) => h("div", {}, h("span", { class: "dim" }, row.is_grpc ? t("topic") : t("group")), " ",
      row.is_grpc ? h("a", { href: to("topic", name) }, name) : name)),
  },
  { name: t("Address"), kind: "wide", by: "address", of: (row) => row.address },
  { name: t("Library"), kind: "wide", by: "library", of: libraryOf },
  { name: t("Brokers"), kind: "text wide", of: (row) => row.brokers.join(", ") },
  { name: t("Last heartbeat"), kind: "time wide", by: "seen", of: (row) => moment(row.seen) },
];

/** @param {import("../parts.js").Route} route */
export default function producers(route) {
  return {
    title: t("Producers"),
    every: 5000,
    load: () => ask("producers", { ...filtered(), count: SHOWN }),
    /** @param {import("../parts.js").Rows<Producer>} data */
    draw: ({ total, rows, late }) => {
      const { text, from } = filtered();
      return [
        heading(t("Producers")),
        h("div", { class: "tools" }, search(text, t("Filter by client, address, group or topic"), (value) => route.set({ text: value, from: "" }))),
        missing(late),
        table(COLUMNS, rows, unless(late, text ? t("No producers match “{0}”.", text) : t("No producers connected.")), { route, sort: "id" }),
        pager(total, Number(from), SHOWN, (next) => route.set({ from: next || "" })),
        h("p", { class: "empty" }, t("A remoting producer is listed from its first heartbeat, up to 30 s after its first send. A gRPC producer is listed once it has announced a topic.")),
      ];
    },
  };
}
