// The list of consumer groups, the highest lag first.

import { sketch } from "../chart.js";
import { h } from "../dom.js";
import { COLOURS } from "../findings.js";
import { changes, form, perBroker, tell } from "../form.js";
import { ruleTitle, t } from "../language.js";
import { atLeast, button, filtered, heading, isIncomplete, lag, missing, pager, search, state, to, unless } from "../parts.js";
import { ask, order } from "../server.js";
import { table } from "../table.js";
import { count, rate } from "../text.js";

const SHOWN = 50;

const SETTINGS = [
  { name: "is_enabled", label: t("Consumption enabled"), kind: "check", value: true },
  { name: "may_broadcast", label: t("Allow broadcasting (every consumer receives every message)"), kind: "check", value: true },
  { name: "is_ordered", label: t("Ordered consumption"), kind: "check", value: false },
  { name: "retry_max", label: t("Max retries"), kind: "number", value: 16, min: -1, required: true, hint: t("A message is dead-lettered after this many retries. -1 means no limit.") },
];

/** Opens the dialog that makes a group, or changes `known`. */
export function edit(route, known) {
  const fields = known ? perBroker(SETTINGS, known.brokers) : SETTINGS;
  form({
    title: known ? t("Edit {0}", known.name) : t("New consumer group"),
    fields: known ? fields : [{ name: "name", label: t("Name"), required: true }, ...fields],
    label: known ? t("Save") : t("Create"),
    run: async (values, confirmed) => {
      const name = known?.name ?? values.name.trim();
      await order(known ? "group" : "group/create", { ...(known ? changes(fields, values) : values), name, confirmed });
      tell(known ? t("{0} updated. ", name) : t("{0} created. ", name), { href: to("group", name), text: t("Open") });
      route.refresh();
    },
  });
}

/** What an operator should see first of a group: the doctor's worst error or warning, if it has one. */
function standing({ name, is_enabled: isEnabled, seen, finding }, late) {
  if (finding && finding.severity !== "note") {
    return h("a", { href: to("group", name), title: finding.summary }, state(COLOURS[finding.severity], ruleTitle(finding.rule) ?? finding.rule.replaceAll("-", " ")));
  }
  if (!isEnabled) return state("warn", t("disabled"));
  if (!seen || seen.members === null) return "";
  if (seen.members > 0) return state("good", t("connected"));
  if (seen.lag > 0) return state("bad", t("no consumers"));
  return isIncomplete(late) ? state("warn", t("no consumers, lag unknown")) : state("calm", t("offline"));
}

export default function groups(route) {
  return {
    title: t("Consumer groups"),
    every: 3000,
    load: () => ask("groups", { ...filtered(), count: SHOWN }),
    draw: ({ total, rows, late }) => {
      const { text, from } = filtered();
      return [
        heading(t("Consumer groups"), route.mayChange && button(t("New group"), () => edit(route), "primary")),
        h("div", { class: "tools" }, search(text, t("Filter by name"), (value) => route.set({ text: value, from: "" }))),
        missing(late),
        table([
          { name: t("Group"), by: "name", of: (row) => h("a", { href: to("group", row.name) }, row.name) },
          { name: "", of: (row) => standing(row, late) },
          { name: t("Lag"), kind: "number", by: "lag", of: (row) => lag(row.seen, late) },
          { name: t("Lag trend"), kind: "wide", of: (row) => sketch(row.points) },
          { name: t("Consumed / s"), kind: "number wide", by: "rate", of: (row) => (row.seen ? atLeast(late, row.seen.rate, rate) : "–") },
          { name: t("Members"), kind: "number", by: "members", of: (row) => count(row.seen?.members) },
          { name: t("Topics"), kind: "text wide", of: (row) => row.seen?.topics.map((one) => one.topic).filter((name) => !name.startsWith("%")).slice(0, 3).join(", ") },
        ], rows, unless(late, text ? t("No groups match “{0}”.", text) : t("No consumer groups yet.")), { route, sort: "lag" }),
        pager(total, Number(from), SHOWN, (next) => route.set({ from: next || "" })),
      ];
    },
  };
}
