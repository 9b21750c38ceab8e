// The brokers and their replicas, their traffic, what has happened, and what an operator should know.

import { chart, sketch } from "../chart.js";
import { h } from "../dom.js";
import { findings } from "../findings.js";
import { heard, t } from "../language.js";
import { isIncomplete, lag, missing, section, to, unless } from "../parts.js";
import { ageOf, ask } from "../server.js";
import { table } from "../table.js";
import { count, moment, several, span } from "../text.js";
import { events, marks, replicas, tiered } from "./replicas.js";

/** How old the list of brokers is, when no name server answered the last look. */
function age({ name_servers: servers }) {
  const seen = Math.max(0, ...servers.map((server) => server.seen));
  return seen > 0 && servers.every((server) => server.missed > 0) ? t("; the list of brokers is {0} old", span(ageOf(seen))) : "";
}

/** The sum of the brokers whose numbers are known: at each time, what each had last by then. One whose numbers stand still has fewer points. */
function sum(traffic) {
  const all = Object.values(traffic).map((points) => ({ points, next: 0 }));
  const times = new Set(all.flatMap(({ points }) => points.map(([at]) => at)));
  return [...times].sort((one, other) => one - other).map((at) => {
    const now = all.map((broker) => {
      while (broker.points[broker.next]?.[0] <= at) broker.next += 1;
      return broker.points[broker.next - 1] ?? [at, null, null];
    });
    const total = (figure) => now.reduce((all, point) => (point[figure] === null ? all : all + point[figure]), null);
    return [at, total(1), total(2)];
  });
}

/** The share of successful attempts. It is rounded down, so that no failure hides behind 100 %. */
const share = ({ attempts, failures }) => (attempts > 0 ? `${(Math.floor((1e5 * (attempts - failures)) / attempts) / 1e3).toFixed(3)} %` : count(null));

/** A broker name that is down may have further topics and groups. */
const counted = (number, noun, late) => `${number !== null && isIncomplete(late) ? "≥ " : ""}${several(number, noun)}`;

/** The results of the probe. */
function availability({ brokers, points }, route) {
  return section(t("Availability"),
    h("div", { class: "pair" }, chart({ points, names: [t("ms from end to end")] }), chart({ points, names: [null, t("failed probes / s")] })),
    table([
      { name: t("Broker"), by: (broker) => broker.name, of: (broker) => h("a", { href: to("broker", broker.name) }, broker.name) },
      { name: t("Availability"), kind: "number", by: (broker) => -broker.failures / Math.max(broker.attempts, 1), of: (broker) => (broker.is_denied ? t("refused") : share(broker)) },
      { name: t("Probes"), kind: "number", by: (broker) => broker.attempts, of: (broker) => count(broker.attempts) },
      { name: t("Failures"), kind: "number", by: (broker) => broker.failures, of: (broker) => count(broker.failures) },
      { name: "", kind: "text", of: (broker) => (broker.is_open ? broker.problem : t("closed to producers")) },
    ], brokers),
    h("small", {}, t("Recorded since the console started at {0}.", moment(route.started))));
}

export default function overview(route) {
  return {
    title: t("Overview"),
    every: 2000,
    load: () => ask("overview"),
    draw: (data) => [
      h("header", { class: "verdict" }, h("h1", {}, data.headline ? heard(data.headline) : t("The state of the cluster is unknown until the next check ends.")),
        h("p", {}, t("{0}, {1}", counted(data.topic_count, "topic", data.late), counted(data.group_count, "consumer group", data.late)),
          data.checked && t("; checked {0} ago", span(ageOf(data.checked))), age(data.cluster))),
      data.headline && findings(data),
      chart({ points: sum(data.traffic), names: [t("in / s"), t("out / s")], marks: marks(data) }),
      data.availability && availability(data.availability, route),
      section(t("Brokers"), missing(data.late), data.cluster.brokers.map((one) => replicas(route, one, data))),
      tiered(data),
      h("div", { class: "pair" },
        section(t("Highest consumer lag"), table([
          { name: t("Consumer group"), by: (group) => group.name, of: (group) => h("a", { href: to("group", group.name) }, group.name) },
          { name: t("Lag"), kind: "number", by: (group) => group.lag, of: (group) => lag(group, data.late) },
          { name: "", kind: "wide", of: (group) => sketch(group.points) },
          { name: t("Members"), kind: "number", by: (group) => group.members, of: (group) => count(group.members) },
        ], data.groups, unless(data.late, t("No consumer groups yet.")))),
        events(data, route.started)),
    ],
  };
}
