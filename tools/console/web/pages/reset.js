// Resets the offsets of a consumer group, after a preview. Its dialog asks the brokers again when it opens, and sends what it has
// shown with the order.

import { h } from "../dom.js";
import { form, tell } from "../form.js";
import { around, t } from "../language.js";
import { button, choice, heading, isIncomplete, missing, timeField, to, unless } from "../parts.js";
import { ask, order } from "../server.js";
import { table } from "../table.js";
import { count, instant, several } from "../text.js";

const PLACES = [["end", t("to latest (skip all lag)")], ["start", t("to earliest (consume everything again)")], ["time", t("to a timestamp")]];

/** What happens in the queues in which the group has an offset, or starts after the first message. */
function moves({ again, skipped }) {
  const [repeated, left] = [several(again, "message"), several(skipped, "message")];
  if (again && skipped) return t("The group will consume {0} again, and will skip {1}.", repeated, left);
  if (again) return t("The group will consume {0} again.", repeated);
  return skipped > 0 && t("The group will skip {0}.", left);
}

/** The numbers count all messages of a queue. */
function aboutFilter(filter) {
  if (filter === null) return t("If the group has a filter, these numbers include the messages that it leaves out.");
  return !["", "*"].includes(filter.trim()) && t("These numbers include the messages that its filter {0} leaves out.", filter);
}

function meaning({ again, skipped, first, queues, filter, late }) {
  if (again || skipped || first) {
    const started = again ? t("It will also consume {0} in queues where it has no offset yet.", several(first, "message")) : t("The group will consume {0}.", several(first, "message"));
    return [moves({ again, skipped }), first > 0 && started, aboutFilter(filter)].filter(Boolean).join(" ");
  }
  if (isIncomplete(late)) return t("No change on the brokers that respond.");
  const isNew = queues.length > 0 && queues.every((step) => step.now < 0);
  return isNew ? t("The group will start at these offsets, with no message to consume yet.") : t("No change: the group is already at these offsets.");
}

/** What the reset does in one queue. */
function effect({ now, then, first }) {
  if (first > 0) return t("{0} to consume", count(first));
  if (now < 0 || now === then) return "";
  return now > then ? t("{0} again", count(now - then)) : t("{0} skipped", count(then - now));
}

/** @param {{group: string, topic: string, time: number}} reset */
async function confirm(route, reset, where) {
  const text = h("span", {}, t("Loading…"));
  let shown;
  const preview = async () => {
    const current = await ask("reset", reset);
    const down = Object.keys(current.late).join(", ");
    text.textContent = `${meaning(current)} ${down && t("The reset does not reach {0}.", down)}`;
    shown = { again: current.again, skipped: current.skipped, queues: current.queues };
  };
  form({
    title: t("Reset offsets of {0} in {1} {2}", reset.group, reset.topic, where), text, label: t("Reset"), danger: true,
    run: async () => {
      const done = shown && await order("reset", { ...reset, shown }).finally(() => { route.refresh(); });
      if (!done) {
        await preview();
        throw new Error(t("Nothing was reset, because the effect has changed. Check it, and confirm again."));
      }
      const figures = [several(done.again, "message"), several(done.skipped, "message")];
      const started = done.first > 0 ? `${t("The group will consume {0}.", several(done.first, "message"))} ` : "";
      tell(t("Offsets of {0} reset: {1} again, {2} skipped. ", reset.group, ...figures) + started, { href: to("group", reset.group), text: t("View group") });
    },
  });
  await preview().catch((error) => { text.textContent = error.message; });
}

export default function reset(route) {
  const [group] = route.parts;
  let [topic, place, time] = [route.values.topic, "time", Math.floor(Date.now() / 1000) * 1000 - 3600000];
  let topics;
  const choose = (value) => { topic = value; route.refresh(); };
  const target = () => ({ end: -1, start: 0, time }[place]);
  const where = () => (place === "time" ? t("to {0}", instant(time)) : PLACES.find(([key]) => key === place)[1]);
  const choices = () => [
    heading(around(t("Reset offsets of {}"), h("a", { href: to("group", group) }, group))),
    topics && h("div", { class: "tools" },
      topics.some((name) => !name.startsWith("%"))
        ? choice(topic, topics.map((name) => [name, name]), t("Topic"), choose)
        : h("input", { "data-keep": "", value: topic ?? "", placeholder: t("Topic"), "aria-label": t("Topic"), onchange: (event) => choose(event.target.value.trim()) }),
      choice(place, PLACES, t("Reset to"), (value) => { place = value; route.refresh(); }),
      place === "time" && timeField(time, t("Time"), (value) => { time = value; route.refresh(); })),
  ];
  return {
    title: t("Reset offsets of {0}", group),
    every: 5000,
    load: async () => {
      const { queues, late } = await ask("group", { name: group });
      topics = [...new Set(queues.map((queue) => queue.topic))].sort((one, other) => one.startsWith("%") - other.startsWith("%"));
      topic ??= topics[0];
      return { late, preview: topic && !Number.isNaN(target()) && await ask("reset", { group, topic, time: target() }) };
    },
    blank: choices,
    draw: ({ late, preview }) => [
      choices(),
      missing(late),
      !preview && h("p", { class: "empty" }, topic ? t("Enter a time.") : unless(late, t("The group has no committed offsets yet. Enter the topic that it will consume."))),
      preview && [
        h("p", { class: "lead" }, meaning(preview)),
        route.mayChange && button(t("Reset offsets"), () => confirm(route, { group, topic, time: target() }, where()), "primary"),
        table([
          { name: t("Queue"), by: (step) => `${step.broker} ${step.id}`, of: (step) => `${step.broker} ${step.id}` },
          { name: t("Current offset"), kind: "number", by: (step) => step.now, of: (step) => (step.now < 0 ? t("none") : count(step.now)) },
          { name: t("New offset"), kind: "number", by: (step) => step.then, of: (step) => count(step.then) },
          { name: "", of: effect },
        ], preview.queues),
      ],
    ],
  };
}
