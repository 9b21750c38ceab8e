// One message: its story, and its body and properties as they are stored.

import { h } from "../dom.js";
import { indented, isJson } from "../indent.js";
import { bounded, button, clipped, facts, heading, missing, section, state, table, to } from "../parts.js";
import { ask } from "../server.js";
import { bytes, moment } from "../text.js";
import { download } from "./download.js";
import { pageOf } from "./messages.js";
import { redeliver } from "./send.js";

/** The colour and the words of each status of a message, and of each state in a group. */
const WORDS = {
  stored: ["good", "stored"], committed: ["good", "committed"], transaction_open: ["warn", "transaction open"],
  rolled_back: ["calm", "rolled back"], delayed: ["warn", "delayed"], recalled: ["calm", "recalled"],
  waiting: ["warn", "waiting"], filtered: ["calm", "filtered"], in_flight: ["warn", "in flight"], retrying: ["bad", "retrying"],
  dead_lettered: ["bad", "dead-lettered"], consumed: ["good", "consumed"], consumed_or_filtered: ["calm", "consumed or filtered"],
  unknown: ["calm", "unknown"],
};
/** The states in which a group will get the message anyway, or never. */
const NOT_AGAIN = ["waiting", "in_flight", "filtered"];

function groups(route, found, story) {
  const again = (one) => !NOT_AGAIN.includes(one.state) && button("Redeliver…", () => redeliver(route, found, one.group), "quiet");
  const isDropped = ["rolled_back", "recalled"].includes(story.status);
  return section("Consumer groups", table([
    { name: "Group", of: (one) => h("a", { href: to("group", one.group) }, one.group) },
    { name: "State", of: (one) => state(WORDS[one.state][0], `${WORDS[one.state][1]}${one.attempt ? ` (attempt ${one.attempt})` : ""}`) },
    { name: "Evidence", kind: "text", of: (one) => bounded(one.detail) },
    ...(route.mayChange ? [{ name: "", kind: "act", of: again }] : []),
  ], story.groups, isDropped ? "No group gets this message." : "No group consumes this topic."));
}

const history = (story) => section("History", table([
  { name: "Stored", of: (one) => h("a", { href: pageOf({ topic: one.topic, place: one.offset_id, id: story.id }) }, moment(one.stored_ms)) },
  { name: "As", of: (one) => one.role },
  { name: "Topic", of: (one) => one.topic },
  { name: "Queue", kind: "number wide", of: (one) => `${one.broker} ${one.queue}` },
  { name: "Offset", kind: "number wide", of: (one) => one.offset },
], story.records));

export default function message(route) {
  const [topic, id] = route.parts;
  let isIndented = false;
  const turn = () => {
    isIndented = !isIndented;
    route.refresh();
  };
  const body = (found) => section([`Body, ${bytes(found.size)} `, found.is_text && isJson(found.body) && button(isIndented ? "As stored" : "Indent", turn, "quiet")],
    found.is_raw && h("p", { class: "late" }, "The body is marked as compressed, but cannot be expanded. These are the stored bytes."),
    h("pre", { tabindex: 0 }, isIndented ? indented(found.body) : found.body),
    !found.is_text && h("p", { class: "dim" }, "The body is not text: these are its bytes in hexadecimal."),
    !found.is_whole && h("p", { class: "dim" }, "Only the beginning of the body is shown. A download has all of it."));
  return {
    title: "Message",
    every: 3000,
    load: () => ask("message", { topic, id, key: route.values.key }),
    draw: ({ message: found, story, story_error: problem, traces, late }) => [
      heading(h("span", {}, "Message in ", h("a", { href: to("topic", story?.topic ?? topic) }, story?.topic ?? topic)),
        button("Download", () => download(found.id, "this message", { topic: found.topic, by: "id", text: found.place }))),
      missing(late),
      story ? h("p", { class: "lead" }, state(...WORDS[story.status]), `: ${story.detail}.`) : h("p", { class: "late" }, `What happened to this message is unknown: ${problem}`),
      facts({ Id: found.id, Keys: found.keys && bounded(found.keys), Tag: clipped(found.tag), "FIFO key": clipped(found.properties.__SHARDINGKEY), Stored: moment(found.stored), Due: story?.due_ms && moment(story.due_ms), Retries: found.tries || "" }),
      story && [groups(route, found, story), history(story)],
      traces?.length > 0 && section("Trace", table([
        { name: "Time", of: (one) => moment(one.at) },
        { name: "", of: (one) => (one.is_send ? "sent by" : "consumed by") },
        { name: "Group", of: (one) => one.group },
        { name: "Client", of: (one) => one.client },
        { name: "Duration", kind: "number", of: (one) => `${one.cost} ms` },
        { name: "", of: (one) => (one.is_success ? state("good", "succeeded") : state("bad", "failed")) },
      ], traces)),
      body(found),
      section("Location", facts({ Topic: found.topic, Broker: found.broker, Queue: `${found.queue}`, Offset: `${found.offset}`, "Born host": found.born_host, "Born time": moment(found.born), "Store host": found.store_host, "Offset message ID": found.place })),
      section("Properties", table([{ name: "Name", of: ([name]) => name }, { name: "Value", kind: "body", of: ([, value]) => bounded(h("span", { style: { "white-space": "pre-wrap" } }, value)) }], Object.entries(found.properties))),
    ],
  };
}
