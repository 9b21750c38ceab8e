// One message: its story, and its body and properties as they are stored.

import { h } from "../dom.js";
import { around, heard, t } from "../language.js";
import { bounded, button, clipped, facts, heading, missing, section, state, time, to } from "../parts.js";
import { ask } from "../server.js";
import { table } from "../table.js";
import { instant } from "../text.js";
import { bodyOf, properties } from "./body.js";
import { download } from "./download.js";
import { browse, pageOf } from "./lines.js";
import { redeliver } from "./send.js";

/** The colour and the words of each status of a message, and of each state in a group. */
const WORDS = {
  stored: ["good", t("stored")], committed: ["good", t("committed")], transaction_open: ["warn", t("transaction open")],
  rolled_back: ["calm", t("rolled back")], delayed: ["warn", t("delayed")], recalled: ["calm", t("recalled")],
  waiting: ["warn", t("waiting")], filtered: ["calm", t("filtered")], in_flight: ["warn", t("in flight")], retrying: ["bad", t("retrying")],
  dead_lettered: ["bad", t("dead-lettered")], consumed: ["good", t("consumed")], consumed_or_filtered: ["calm", t("consumed or filtered")],
  unknown: ["calm", t("unknown")],
};
/** The states in which a group will get the message anyway, or never. */
const NOT_AGAIN = ["waiting", "in_flight", "filtered"];

function groups(route, found, story) {
  const again = (one) => !NOT_AGAIN.includes(one.state) && button(t("Redeliver…"), () => redeliver(route, found, one.group), "quiet");
  const isDropped = ["rolled_back", "recalled"].includes(story.status);
  return section(t("Consumer groups"), table([
    { name: t("Group"), by: (one) => one.group, of: (one) => h("a", { href: to("group", one.group) }, one.group) },
    { name: t("State"), by: (one) => one.state, of: (one) => state(WORDS[one.state][0], [WORDS[one.state][1], one.attempt > 0 && t(" (attempt {0})", one.attempt)]) },
    { name: t("Evidence"), kind: "text", of: (one) => bounded(one.detail) },
    ...(route.mayChange ? [{ name: "", kind: "act", of: again }] : []),
  ], story.groups, isDropped ? t("No group gets this message.") : t("No group consumes this topic.")));
}

/** The system topics in which a delayed or half message waits. Their queues and offsets are not those that consumers see. */
const HIDDEN = ["rmq_sys_wheel_timer", "SCHEDULE_TOPIC_XXXX", "RMQ_SYS_TRANS_HALF_TOPIC"];
const isWaiting = ({ topic }) => HIDDEN.includes(topic);

const history = (story) => section(t("History"), table([
  { name: t("Stored"), of: (one) => h("a", { href: pageOf({ topic: one.topic, place: one.offset_id, id: story.id }) }, time(one.stored_ms)) },
  { name: t("As"), kind: "text", of: (one) => heard(one.role) },
  { name: t("Topic"), of: (one) => (isWaiting(one) ? "–" : one.topic) },
  { name: t("Queue"), kind: "number wide", of: (one) => (isWaiting(one) ? one.broker : `${one.broker} ${one.queue}`) },
  { name: t("Offset"), kind: "number wide", of: (one) => (isWaiting(one) ? "–" : one.offset) },
], story.records));

export default function message(route) {
  const [topic, id] = route.parts;
  let body;
  return {
    title: t("Message"),
    every: 3000,
    load: async () => {
      const data = await ask("message", { topic, id, key: route.values.key });
      body ??= bodyOf(data.message);
      return data;
    },
    draw: ({ message: found, story, story_error: problem, traces, late }) => [
      heading(around(t("Message in {}"), h("a", { href: to("topic", story?.topic ?? topic) }, story?.topic ?? topic)),
        button(t("Download"), () => download(found.id, t("this message"), { topic: found.topic, by: "id", text: found.place }))),
      missing(late),
      story ? h("p", { class: "lead" }, state(...WORDS[story.status]), t(": {0}.", story.detail.split("; ").map(heard).join(t("; ")))) : h("p", { class: "late" }, t("What happened to this message is unknown: {0}", problem)),
      facts({ [t("Id")]: found.id, [t("Keys")]: found.keys && bounded(found.keys), [t("Tag")]: clipped(found.tag), [t("FIFO key")]: clipped(found.properties.__SHARDINGKEY), [t("Stored")]: instant(found.stored), [t("Due")]: story?.due_ms ? instant(story.due_ms) : "", [t("Retries")]: found.tries || "" }),
      story && [groups(route, found, story), history(story)],
      traces?.length > 0 && section(t("Trace"), table([
        { name: t("Time"), of: (one) => time(one.at) },
        { name: "", of: (one) => (one.is_send ? t("sent by") : t("consumed by")) },
        { name: t("Group"), of: (one) => one.group },
        { name: t("Client"), kind: "text", of: (one) => one.client },
        { name: t("Duration"), kind: "number", of: (one) => t("{0} ms", one.cost) },
        { name: "", of: (one) => (one.is_success ? state("good", t("succeeded")) : state("bad", t("failed"))) },
      ], traces)),
      body(),
      section(t("Location"), facts({ [t("Topic")]: isWaiting(found) ? found.origin : found.topic, [t("Broker")]: h("a", { href: to("broker", found.broker) }, found.broker), [t("Queue")]: !isWaiting(found) && `${found.queue}`, [t("Offset")]: !isWaiting(found) && h("a", { href: browse(found.topic, found) }, `${found.offset}`), [t("Born host")]: found.born_host, [t("Born time")]: instant(found.born), [t("Store host")]: found.store_host, [t("Offset message ID")]: found.place })),
      properties(found),
    ],
  };
}
