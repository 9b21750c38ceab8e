// One consumer group: its lag over time, who holds which queue, and its members.

import { chart, ranges } from "../chart.js";
import { h } from "../dom.js";
import { findings } from "../findings.js";
import { deleted, form, tell } from "../form.js";
import { t } from "../language.js";
import { button, facts, heading, isIncomplete, missing, section, setting, time, to, unless } from "../parts.js";
import { ask, now, order } from "../server.js";
import { table } from "../table.js";
import { count, several } from "../text.js";
import { edit } from "./groups.js";
import { litePage } from "./lite.js";
import { members } from "./members.js";

/** A lite group has one such row for each broker, with the sums over its lite topics. */
const isLite = (queue) => queue.id < 0;

const lagOf = (data) => data.queues.reduce((all, queue) => all + queue.lag, 0);

/** The recorded points, ending at the current lag: the chart and the sentence above it show the same number. */
const course = (data, points) => (isIncomplete(data.late) ? points : [...points, [Math.max(now(), data.view?.at ?? 0), lagOf(data), data.view?.rate ?? 0]]);

/** Lag and rate have different units, so each has its own chart. */
const charts = (data, { points, spanMs }) => h("div", { class: "pair even" },
  [[t("lag"), ""], ["", t("consumed / s")]].map((names) => chart({ points: course(data, points), names, spanMs })));

/** The state of the group in a sentence. */
function verdict(data) {
  const lag = lagOf(data);
  const connected = data.members.length ? t("{0} connected.", several(data.members.length, "member")) : t("No consumers connected.");
  if (data.model === "BROADCASTING") return t("Lag unknown: broadcasting consumers keep their own offsets. {0}", connected);
  if (isIncomplete(data.late)) return lag ? t("Lag: at least {0}.", several(lag, "message")) : t("Lag unknown.");
  if (!data.queues.length) return t("No committed offsets yet. {0}", connected);
  if (data.unclaimed) return t("Lag: {0}, and {1} in lite topics that no group has subscribed to. {2}", several(lag, "message"), count(data.unclaimed), connected);
  return lag ? t("Lag: {0}. {1}", several(lag, "message"), connected) : t("No lag. {0}", connected);
}

/** The member that consumes a queue. Members that pop take from all queues of their topics. */
function assignee({ member: id, topic }, all) {
  if (id) return h("span", { title: id }, id.length > 34 ? `${id.slice(0, 32)}…` : id);
  const isShared = all.some((member) => member.pops && (!member.subscriptions || topic in member.subscriptions));
  return h("span", { class: "dim" }, isShared ? t("shared") : all.some((member) => member.queues === null) ? t("unknown") : t("unassigned"));
}

export default function group(route) {
  const [[name], range] = [route.parts, ranges(route)];
  const remove = () => form({
    title: t("Delete {0}", name), text: t("This deletes the group with its committed offsets, retries and dead letters. It cannot be undone."), label: t("Delete"), danger: true, repeat: name,
    run: async (_, confirmed) => {
      tell(deleted(name, await order("group/delete", { name, confirmed })));
      location.hash = "#/groups";
    },
  });
  return {
    title: name,
    every: 3000,
    load: () => ask("group", { name }),
    draw: (data) => [
      heading(name,
        route.mayChange && !data.queues.some(isLite) && h("a", { class: "button", href: to("reset", name) }, t("Reset offsets")),
        data.dead_open > 0 && h("a", { class: "button", href: route.mayRead ? to("dead-letters", name) : `#/dead-letters?${new URLSearchParams({ text: name })}` }, several(data.dead_open, "dead letter")),
        route.mayChange && [button(t("Edit"), () => edit(route, data)), button(t("Delete"), remove, "danger quiet")]),
      missing(data.late),
      findings(data),
      h("p", { class: "lead" }, verdict(data)),
      charts(data, range.of(data)),
      range.choice(),
      section(t("Members"), members(data, unless(data.late, t("No consumers connected.")))),
      section(t("Queues"), table([
        { name: t("Topic"), by: (queue) => queue.topic, of: (queue) => h("a", { href: to("topic", queue.topic) }, queue.topic.startsWith("%RETRY%") ? t("retries") : queue.topic) },
        { name: t("Queue"), by: (queue) => `${queue.broker} ${queue.id}`, of: (queue) => (isLite(queue) ? h("a", { href: litePage(queue.topic) }, t("{0}, lite topics", queue.broker)) : `${queue.broker} ${queue.id}`) },
        { name: t("Lag"), kind: "number", by: (queue) => queue.lag, of: (queue) => count(queue.lag) },
        { name: t("Offset"), kind: "number wide", by: (queue) => queue.consumed, of: (queue) => t("{0} of {1}", count(queue.consumed), count(queue.end)) },
        { name: t("Consumed up to"), kind: "time wide", by: (queue) => queue.consumed_to, of: (queue) => time(queue.consumed_to) },
        { name: t("Assigned to"), kind: "text", by: (queue) => queue.member ?? "", of: (queue) => (isLite(queue) ? h("span", { class: "dim" }, t("by subscription")) : assignee(queue, data.members)) },
      ], data.queues, unless(data.late, t("No committed offsets yet.")))),
      section(t("Settings"), facts({
        [t("Message model")]: { CLUSTERING: t("clustering"), BROADCASTING: t("broadcasting") }[data.model],
        [t("Max retries")]: setting(data.brokers, (one) => `${one.retry_max}`),
        [t("Ordered")]: setting(data.brokers, (one) => (one.is_ordered ? t("yes") : t("no"))),
        [t("Enabled")]: setting(data.brokers, (one) => (one.is_enabled ? t("yes") : t("no"))),
      })),
    ],
  };
}
