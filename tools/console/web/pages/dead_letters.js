// Messages that consumer groups gave up: look at them, and send them to their group once more.

import { h } from "../dom.js";
import { form, tell } from "../form.js";
import { button, heading, missing, pager, search, table, to, unless } from "../parts.js";
import { ask, order } from "../server.js";
import { count, moment, several } from "../text.js";
import { download } from "./download.js";
import { lines, paged } from "./messages.js";

const SHOWN = 50;

function everywhere(route) {
  const now = () => ({ text: "", from: "0", ...Object.fromEntries(new URLSearchParams(location.hash.split("?")[1])) });
  return {
    title: "Dead letters",
    every: 5000,
    load: () => ask("dead-letters", { ...now(), count: SHOWN }),
    draw: ({ total, rows, late }) => [
      heading("Dead letters"),
      h("div", { class: "tools" }, search(now().text, "Filter by group", (value) => route.set({ text: value, from: "" }))),
      missing(late),
      table([
        { name: "Consumer group", of: (row) => h("a", { href: to("dead-letters", row.group) }, row.group) },
        { name: "Dead-lettered", kind: "number", of: (row) => count(row.count) },
        { name: "Last message", of: (row) => moment(row.last) },
      ], rows, unless(late, "No dead-lettered messages.")),
      pager(total, Number(now().from), SHOWN, (next) => route.set({ from: next || "" })),
    ],
  };
}

function ofGroup(route, group) {
  const [topic, list] = [`%DLQ%${group}`, paged(route)];
  const again = (row) => form({
    title: "Resend message", text: `The message is redelivered to ${group} only, and remains in the dead-letter queue.`, label: "Send",
    run: async () => {
      const { warning } = await order("dead-letters/send-again", { group, place: row.place });
      tell(`Message resent to ${group}. ${warning ?? ""} `, { href: to("group", group), text: "View group" });
    },
  });
  const all = () => {
    // A second press after an error goes on behind what was sent.
    let [sent, refused, warning, down, next] = [0, 0, "", new Set(), undefined];
    form({
      title: "Resend all", text: `The messages are redelivered to ${group} only, and remain in the dead-letter queue. Resending them again creates duplicates.`, label: "Send all", danger: true,
      run: async () => {
        do {
          const done = await order("dead-letters/send-again", { group, next });
          [sent, refused, warning, next] = [sent + done.sent, refused + done.refused, done.warning ?? warning, done.next];
          done.down.forEach((broker) => down.add(broker));
          tell(`${several(sent, "message")} resent. ${warning} `, next ? undefined : { href: to("group", group), text: "View group" });
        } while (next);
        if (refused || down.size) {
          const summary = [
            `${several(sent, "message")} resent${refused ? `, ${count(refused)} refused: ${warning}` : ""}.`,
            down.size ? `None were resent from a broker that is down: ${[...down].join(", ")}.` : "",
          ].join(" ");
          [sent, refused, warning, down] = [0, 0, "", new Set()];
          throw new Error(summary);
        }
      },
    });
  };
  return {
    title: `Dead letters of ${group}`,
    load: () => list.load({ topic }),
    draw: ({ rows, late, ...page }) => [
      heading(h("span", {}, "Dead letters of ", h("a", { href: to("group", group) }, group)),
        rows.length > 0 && button("Download", () => download(`dead-letters-${group}`, `all dead letters of ${group}`, { topic })),
        route.mayChange && rows.length > 0 && button("Resend all", all, "primary")),
      missing(late),
      lines(rows, route.mayChange ? [{ name: "", kind: "act", of: (row) => button("Resend", () => again(row), "quiet") }] : [], unless(late, undefined)),
      list.steps({ rows, ...page }),
    ],
  };
}

export default (route) => (route.parts[0] ? ofGroup(route, route.parts[0]) : everywhere(route));
