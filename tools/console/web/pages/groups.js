// The list of consumer groups, the highest lag first.

import { sketch } from "../chart.js";
import { h } from "../dom.js";
import { COLOURS } from "../findings.js";
import { changes, form, perBroker, tell } from "../form.js";
import { button, choice, filtered, heading, lag, missing, pager, search, state, table, to, unless } from "../parts.js";
import { ask, order } from "../server.js";
import { count, rate } from "../text.js";

const SHOWN = 50;

const SETTINGS = [
  { name: "is_enabled", label: "Consumption enabled", kind: "check", value: true },
  { name: "may_broadcast", label: "Allow broadcasting (every consumer receives every message)", kind: "check", value: true },
  { name: "is_ordered", label: "Ordered consumption", kind: "check", value: false },
  { name: "retry_max", label: "Max retries", kind: "number", value: 16, required: true, hint: "A message is dead-lettered after this many retries." },
];

/** Opens the dialog that makes a group, or changes `known`. */
export function edit(route, known) {
  const fields = known ? perBroker(SETTINGS, known.brokers) : SETTINGS;
  form({
    title: known ? `Edit ${known.name}` : "New consumer group",
    fields: known ? fields : [{ name: "name", label: "Name", required: true }, ...fields],
    label: known ? "Save" : "Create",
    run: async (values) => {
      const name = known?.name ?? values.name;
      await order("group", { ...(known ? changes(fields, values) : values), name });
      tell(known ? `${name} updated. ` : `${name} created. `, { href: to("group", name), text: "Open" });
      route.refresh();
    },
  });
}

/** What an operator should see first of a group: the doctor's worst error or warning, if it has one. */
function standing({ name, is_enabled: isEnabled, seen, finding }) {
  if (finding && finding.severity !== "note") {
    return h("a", { href: to("group", name), title: finding.summary }, state(COLOURS[finding.severity], finding.rule.replaceAll("-", " ")));
  }
  if (!isEnabled) return state("warn", "disabled");
  if (!seen || seen.members === null) return "";
  if (seen.members === 0) return seen.lag > 0 ? state("bad", "no consumers") : state("calm", "offline");
  return state("good", "connected");
}

export default function groups(route) {
  return {
    title: "Consumer groups",
    every: 3000,
    load: () => ask("groups", { ...filtered(), count: SHOWN }),
    draw: ({ total, rows, late }) => {
      const { text, from, sort = "" } = filtered();
      return [
        heading("Consumer groups", route.mayChange && button("New group", () => edit(route), "primary")),
        h("div", { class: "tools" },
          search(text, "Filter by name", (value) => route.set({ text: value, from: "" })),
          choice(sort, [["", "By lag"], ["name", "By name"]], "Sort order", (value) => route.set({ sort: value, from: "" }))),
        missing(late),
        table([
          { name: "Group", of: (row) => h("a", { href: to("group", row.name) }, row.name) },
          { name: "", of: standing },
          { name: "Lag", kind: "number", of: (row) => lag(row.seen) },
          { name: "Lag trend", kind: "wide", of: (row) => sketch(row.points) },
          { name: "Consumed / s", kind: "number wide", of: (row) => (row.seen ? rate(row.seen.rate) : "–") },
          { name: "Members", kind: "number", of: (row) => count(row.seen?.members) },
          { name: "Topics", kind: "wide", of: (row) => row.seen?.topics.map((one) => one.topic).filter((name) => !name.startsWith("%")).slice(0, 3).join(", ") },
        ], rows, unless(late, text ? `No groups match “${text}”.` : "No consumer groups yet.")),
        pager(total, Number(from), SHOWN, (next) => route.set({ from: next || "" })),
      ];
    },
  };
}
