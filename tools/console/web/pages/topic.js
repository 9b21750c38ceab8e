// One topic: its size and traffic, the lag of its consumers, its latest messages and its queues.

import { chart, ranges } from "../chart.js";
import { h, redraw } from "../dom.js";
import { findings } from "../findings.js";
import { deleted, form, tell } from "../form.js";
import { t } from "../language.js";
import { atLeast, button, facts, heading, isIncomplete, missing, section, setting, time, to, unless } from "../parts.js";
import { ask, order } from "../server.js";
import { table } from "../table.js";
import { bytes, count, rate } from "../text.js";
import { browse, lines } from "./lines.js";
import { litePage } from "./lite.js";
import { send } from "./send.js";
import { edit } from "./topics.js";

const LATEST = 8;

/** `8`, or what differs: `broker-a 8 to read, 4 to write; broker-b 8`. */
function numbers(brokers) {
  const text = (one) => (one.read_queues === one.write_queues ? `${one.read_queues}` : t("{0} to read, {1} to write", one.read_queues, one.write_queues));
  const all = Object.entries(brokers).map(([broker, settings]) => [broker, text(settings)]);
  const isSame = all.every(([, one]) => one === all[0][1]);
  return isSame ? all[0][1] : all.map(([broker, one]) => `${broker} ${one}`).join("; ");
}

function permission({ is_readable: isReadable, is_writable: isWritable }) {
  if (isReadable) return isWritable ? t("read and write") : t("read only");
  return isWritable ? t("write only") : t("none");
}

const sum = (queues, of) => queues.reduce((all, queue) => all + of(queue), 0);

const hasQueues = (data) => data.queues.length > 0 || isIncomplete(data.late);

/**
 * An answer that costs the brokers more than the rest of the page, which does not wait for it. It is asked for again when the topic has
 * changed, and not after a refusal.
 */
function slow(pauseMs, load) {
  const kept = { value: undefined, error: undefined };
  let [known, next] = ["", 0];
  kept.update = async (version) => {
    const began = Date.now();
    if (version === known || began < next) return;
    next = Infinity;
    try {
      [kept.value, kept.error, known] = [await load(), undefined, version];
    } catch (error) {
      kept.error = error;
    }
    if (kept.error?.status !== 403) next = began + Math.max(pauseMs, 5 * (Date.now() - began));
    redraw();
  };
  return kept;
}

function sizeOf({ value }, late) {
  if (!value || value.bytes === null) return "–";
  if (isIncomplete(late)) return atLeast(late, value.bytes, bytes);
  return value.is_exact ? bytes(value.bytes) : h("span", { title: t("Estimated from samples of its messages.") }, `≈ ${bytes(value.bytes)}`);
}

export default function topic(route) {
  const [[name], range, rows] = [route.parts, ranges(route), lines()];
  const size = slow(10000, () => ask("topic-size", { name }));
  const latest = slow(5000, () => ask("search", { topic: name, count: LATEST }));
  const isReadable = (data) => Object.values(data.brokers).some((settings) => settings.is_readable);
  const messages = (data) => {
    if (!isReadable(data)) return h("p", { class: "empty" }, t("The topic is not readable."));
    if (latest.value) return rows.draw(latest.value.rows, unless({ ...data.late, ...latest.value.late }, t("No messages yet.")));
    return h("p", { class: "empty" }, latest.error?.message ?? t("Loading…"));
  };
  const queueLink = ({ broker, id, min }) => (route.mayRead ? h("a", { href: browse(name, { broker, queue: id, offset: min }) }, `${id}`) : `${id}`);
  const remove = () => form({
    title: t("Delete {0}", name), text: t("This deletes the topic and its messages. It cannot be undone."), label: t("Delete"), danger: true, repeat: name,
    run: async (_, confirmed) => {
      tell(deleted(name, await order("topic/delete", { name, confirmed })));
      location.hash = "#/topics";
    },
  });
  return {
    title: name,
    every: 3000,
    load: async () => {
      const data = await ask("topic", { name });
      const version = `${sum(data.queues, (queue) => queue.min)} ${sum(data.queues, (queue) => queue.max)}`;
      size.update(version);
      if (route.mayRead && isReadable(data) && !rows.isRead()) latest.update(version);
      return data;
    },
    draw: (data) => [
      heading(name,
        data.message_type === "LITE" && h("a", { class: "button", href: litePage(name) }, t("Lite topics")),
        route.mayRead && h("a", { class: "button", href: `#/messages?topic=${encodeURIComponent(name)}` }, t("Messages")),
        route.mayChange && data.kind === "own" && [data.message_type !== "LITE" && button(t("Send a message"), () => send(route, name), "primary"), button(t("Edit"), () => edit(route, data)), button(t("Delete"), remove, "danger quiet")]),
      missing(data.late),
      findings(data),
      facts({
        [t("Messages in / s")]: hasQueues(data) && atLeast(data.late, data.rate, rate),
        [t("Retained")]: hasQueues(data) && atLeast(data.late, sum(data.queues, (queue) => queue.max - queue.min)),
        [t("Size")]: sizeOf(size, data.late),
        [t("Highest lag")]: data.groups.some((group) => group.lag >= 0) && atLeast(data.late, Math.max(...data.groups.map((group) => group.lag ?? 0))),
      }, "figures"),
      chart({ ...range.of(data), names: [t("in / s"), t("consumed / s, all groups")] }),
      range.choice(),
      facts({
        [t("Permission")]: setting(data.brokers, permission),
        [t("Queues per broker")]: numbers(data.brokers),
        [t("Type")]: setting(data.brokers, (one) => one.message_type.toLowerCase()),
        [t("Ordered")]: setting(data.brokers, (one) => (one.is_ordered ? t("yes") : "")),
      }),
      section(t("Consumer groups"), table([
        { name: t("Group"), by: (group) => group.name, of: (group) => h("a", { href: to("group", group.name) }, group.name) },
        { name: t("Lag"), kind: "number", by: (group) => group.lag, of: (group) => atLeast(data.late, group.lag) },
        { name: t("Consumed / s"), kind: "number", by: (group) => group.rate, of: (group) => (group.topic ? atLeast(data.late, group.rate, rate) : "–") },
        { name: t("Consumed up to"), kind: "time wide", by: (group) => group.consumed_to, of: (group) => time(group.consumed_to) },
        { name: t("Members"), kind: "number", by: (group) => group.members, of: (group) => count(group.members) },
      ], data.groups, unless(data.late, t("No group consumes this topic.")))),
      route.mayRead && section(t("Latest messages"), messages(data)),
      section(t("Queues"), table([
        { name: t("Broker"), by: (queue) => queue.broker, of: (queue) => h("a", { href: to("broker", queue.broker) }, queue.broker) },
        { name: t("Queue"), kind: "number", by: (queue) => queue.id, of: queueLink },
        { name: t("Min offset"), kind: "number wide", by: (queue) => queue.min, of: (queue) => count(queue.min) },
        { name: t("Max offset"), kind: "number", by: (queue) => queue.max, of: (queue) => count(queue.max) },
        { name: t("Retained"), kind: "number", by: (queue) => queue.max - queue.min, of: (queue) => count(queue.max - queue.min) },
        { name: t("Last message"), kind: "time wide", by: (queue) => queue.last, of: (queue) => time(queue.last) },
      ], data.queues, unless(data.late, t("No queues.")))),
    ],
  };
}
