// The list of topics.

import { h } from "../dom.js";
import { changes, form, perBroker, tell } from "../form.js";
import { t } from "../language.js";
import { atLeast, button, choice, filtered, heading, missing, pager, search, time, to, unless } from "../parts.js";
import { ask, order } from "../server.js";
import { table } from "../table.js";
import { rate } from "../text.js";

const SHOWN = 50;
const KINDS = [["", t("Application topics")], ["retry", t("Retry topics")], ["dead", t("Dead-letter topics")], ["system", t("System topics")], ["all", t("All topics")]];
const TYPES = [["MIXED", t("Any messages")], ["NORMAL", t("Normal")], ["FIFO", "FIFO"], ["DELAY", t("Delayed")], ["TRANSACTION", t("Transactional")], ["PRIORITY", t("With priorities")], ["LITE", t("Parent of lite topics")], ["", t("The brokers' default")]];

const READ = { name: "is_readable", label: t("Readable"), kind: "check", value: true };
const WRITE = { name: "is_writable", label: t("Writable"), kind: "check", value: true };

/** Opens the dialog that makes a topic. */
function make(route) {
  form({
    title: t("New topic"),
    fields: [
      { name: "name", label: t("Name"), required: true },
      { name: "queues", label: t("Queues per broker"), kind: "number", value: 8, required: true, hint: t("Limits how many consumers of a group can pull in parallel.") },
      READ, WRITE,
      { name: "message_type", label: t("Message type"), options: TYPES, value: "MIXED", hint: t("gRPC producers cannot send another type. “Any messages” takes normal, FIFO, delayed and transactional ones.") },
    ],
    label: t("Create"),
    run: async (values, confirmed) => {
      const name = values.name.trim();
      await order("topic/create", { ...values, name, confirmed });
      tell(t("{0} created. ", name), { href: to("topic", name), text: t("Open") });
      route.refresh();
    },
  });
}

/** Opens the dialog that changes a topic. */
export function edit(route, known) {
  const fields = perBroker([
    { name: "write_queues", label: t("Write queues"), kind: "number", required: true, hint: t("To reduce the number of queues, lower this first.") },
    { name: "read_queues", label: t("Read queues"), kind: "number", required: true, hint: t("Queues beyond this number cannot be consumed. Lower it only after they are drained.") },
    READ, WRITE,
  ], known.brokers);
  form({
    title: t("Edit {0}", known.name), fields, label: t("Save"),
    run: async (values, confirmed) => {
      await order("topic", { ...changes(fields, values), name: known.name, confirmed });
      tell(t("{0} updated. ", known.name), { href: to("topic", known.name), text: t("Open") });
      route.refresh();
    },
  });
}

export default function topics(route) {
  return {
    title: t("Topics"),
    every: 5000,
    load: () => ask("topics", { ...filtered(), count: SHOWN }),
    draw: ({ total, rows, late }) => {
      const { kind = "", text, from } = filtered();
      return [
        heading(t("Topics"), route.mayChange && button(t("New topic"), () => make(route), "primary")),
        h("div", { class: "tools" },
          search(text, t("Filter by name"), (value) => route.set({ text: value, from: "" })),
          choice(kind, KINDS, t("Topic type"), (value) => route.set({ kind: value, from: "" }))),
        missing(late),
        table([
          { name: t("Topic"), by: "name", of: (row) => h("a", { href: to("topic", row.name) }, row.name) },
          { name: t("In / s"), kind: "number", by: "rate", of: (row) => (row.kept === null ? "–" : atLeast(late, row.rate, rate)) },
          { name: t("Retained"), kind: "number", by: "kept", of: (row) => atLeast(late, row.kept) },
          { name: t("Last message"), kind: "time wide", by: "last", of: (row) => time(row.last) },
          { name: t("Queues per broker"), kind: "number wide", by: "queues", of: (row) => (row.read_queues === row.write_queues ? row.read_queues : `${row.read_queues} r, ${row.write_queues} w`) },
          { name: t("Type"), kind: "wide", by: "type", of: (row) => row.message_type.toLowerCase() },
          { name: t("Brokers"), kind: "text wide names", of: (row) => [row.brokers.join(", "), row.is_mixed && h("div", { class: "mixed" }, t("queues or type differ"))] },
        ], rows, unless(late, text ? t("No topics match “{0}”.", text) : t("No topics yet.")), { route, sort: "name" }),
        pager(total, Number(from), SHOWN, (next) => route.set({ from: next || "" })),
      ];
    },
  };
}
