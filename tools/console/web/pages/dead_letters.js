// Dead letters: lists them, and resends or dismisses the open ones.

import { h, redraw } from "../dom.js";
import { around, t } from "../language.js";
import { atLeast, button, clipped, filtered, heading, missing, pager, search, time, to, unless } from "../parts.js";
import { ask } from "../server.js";
import { table } from "../table.js";
import { count } from "../text.js";
import { download } from "./download.js";
import { lines } from "./lines.js";
import { paged } from "./messages.js";
import { dismiss, resendAll, resendOne, resendSelected } from "./resend.js";

const SHOWN = 50;

function everywhere(route) {
  return {
    title: t("Dead letters"),
    every: 5000,
    load: () => ask("dead-letters", { ...filtered(), count: SHOWN }),
    draw: ({ total, rows, late }) => [
      heading(t("Dead letters")),
      h("div", { class: "tools" }, search(filtered().text, t("Filter by group"), (value) => route.set({ text: value, from: "" }))),
      missing(late),
      table([
        { name: t("Consumer group"), by: "name", of: (row) => h("a", { href: to(route.mayRead ? "dead-letters" : "group", row.group) }, row.group) },
        { name: t("Dead-lettered"), kind: "number", by: "kept", of: (row) => atLeast(late, row.count) },
        { name: t("Still open"), kind: "number", of: (row) => atLeast(late, row.open) },
        { name: t("Last message"), kind: "time", by: "last", of: (row) => time(row.last) },
      ], rows, unless(late, t("No dead-lettered messages.")), { route, sort: "name" }),
      pager(total, Number(filtered().from), SHOWN, (next) => route.set({ from: next || "" })),
    ],
  };
}

function ofGroup(route, group) {
  const [topic, list, letters] = [`%DLQ%${group}`, paged(route), lines()];
  /** The offset message ids of the ticked rows. */
  const selected = new Set();
  const dismissThrough = ({ broker, queue, offset }) => dismiss(route, group, { [broker]: [...Array(queue).fill(0), offset + 1] },
    t("this one and all older ones of {0}, also those on other pages", broker));
  const dismissAll = (head, late) => dismiss(route, group, JSON.parse(head), t("all open ones, also those on other pages"), late);
  const tick = (row) => h("input", {
    type: "checkbox", checked: selected.has(row.place), "aria-label": t("Select"),
    onchange: ({ target }) => {
      if (target.checked) selected.add(row.place);
      else selected.delete(row.place);
      redraw();
    },
  });
  const onlyOpen = () => !filtered().all;
  const selection = () => (onlyOpen() ? { topic, by: "open" } : { topic });
  const described = () => (onlyOpen() ? t("the open dead letters of {0}", group) : t("all dead letters of {0}", group));
  const columns = () => [
    { name: t("Original topic"), by: (row) => row.origin, of: (row) => clipped(row.origin) },
    { name: t("Attempts"), kind: "number", by: (row) => row.tries, of: (row) => row.tries },
    route.mayChange && { name: "", kind: "act", of: (row) => [
      button(t("Resend"), () => resendOne(route, group, row), "quiet"),
      onlyOpen() && button(t("Dismiss"), () => dismissThrough(row), "quiet"),
      onlyOpen() && tick(row),
    ] },
  ].filter(Boolean);
  return {
    title: t("Dead letters of {0}", group),
    load: () => list.load(selection()),
    draw: ({ rows, late, ...page }) => {
      const mayClose = route.mayChange && onlyOpen() && rows.length > 0;
      const ticked = rows.filter((row) => selected.has(row.place));
      return [
        heading(around(t("Dead letters of {}"), h("a", { href: to("group", group) }, group)),
          button(onlyOpen() ? t("Show closed too") : t("Show only open"), () => route.set({ all: onlyOpen() ? "1" : "" })),
          rows.length > 0 && button(t("Download"), () => download(`dead-letters-${group}`, described(), selection())),
          mayClose && button(t("Dismiss all"), () => dismissAll(page.head, late)),
          mayClose && ticked.length > 0 && button(t("Resend {0} selected", count(ticked.length)), () => resendSelected(route, group, ticked)),
          mayClose && button(t("Resend all"), () => resendAll(route, group), "primary")),
        missing(late),
        letters.draw(rows, unless(late, onlyOpen() ? t("No open dead letters.") : undefined), columns()),
        list.steps({ rows, ...page }),
      ];
    },
  };
}

export default (route) => (route.parts[0] ? ofGroup(route, route.parts[0]) : everywhere(route));
