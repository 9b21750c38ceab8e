// Resets the offsets of a consumer group, after a preview.

import { h } from "../dom.js";
import { form, tell } from "../form.js";
import { button, choice, heading, missing, table, to, unless } from "../parts.js";
import { ask, order } from "../server.js";
import { count, field, moment, several } from "../text.js";

const PLACES = [["end", "to latest (skip all lag)"], ["start", "to earliest (consume everything again)"], ["time", "to a timestamp"]];

function meaning({ again, skipped }) {
  if (!again && !skipped) return "No change: the group is already at these offsets.";
  const parts = [again && `will consume ${several(again, "message")} again`, skipped && `will skip ${several(skipped, "message")}`].filter(Boolean);
  return `The group ${parts.join(", and ")}.`;
}

export default function reset(route) {
  const [group] = route.parts;
  let [topic, place, time] = [route.values.topic, "time", Date.now() - 3600000];
  const target = () => ({ end: -1, start: 0, time }[place]);
  return {
    title: `Reset offsets of ${group}`,
    load: async () => {
      const { queues, late } = await ask("group", { name: group });
      const topics = [...new Set(queues.map((queue) => queue.topic))].sort((one, other) => one.startsWith("%") - other.startsWith("%"));
      topic ??= topics[0];
      return { topics, late, preview: topic && await ask("reset", { group, topic, time: target() }) };
    },
    draw: ({ topics, late, preview }) => [
      heading(h("span", {}, "Reset offsets of ", h("a", { href: to("group", group) }, group))),
      missing(late),
      !topic && h("p", { class: "empty" }, unless(late, "The group has no committed offsets yet.")),
      topic && h("div", { class: "tools" },
        choice(topic, topics.map((name) => [name, name]), "Topic", (value) => { topic = value; route.refresh(); }),
        choice(place, PLACES, "Reset to", (value) => { place = value; route.refresh(); }),
        place === "time" && h("input", { type: "datetime-local", step: 1, "aria-label": "Time", "data-keep": "", value: field(time), onchange: (event) => { time = new Date(event.target.value).getTime() || time; route.refresh(); } })),
      preview && [
        h("p", { class: "lead" }, meaning(preview)),
        route.mayChange && button("Reset offsets", () => form({
          title: `Reset offsets of ${group} ${place === "time" ? `to ${moment(time)}` : PLACES.find(([key]) => key === place)[1]}`,
          text: meaning(preview), label: "Reset", danger: true,
          run: async () => {
            const queues = await order("reset", { group, topic, time: target() });
            tell(`Offsets of ${group} reset in ${several(queues, "queue")}. `, { href: to("group", group), text: "View group" });
            route.refresh();
          },
        }), "primary"),
        table([
          { name: "Queue", of: (step) => `${step.broker} ${step.id}` },
          { name: "Current offset", kind: "number", of: (step) => (step.now < 0 ? "none" : count(step.now)) },
          { name: "New offset", kind: "number", of: (step) => count(step.then) },
          { name: "", of: (step) => (step.now < 0 || step.now === step.then ? "" : step.now > step.then ? `${count(step.now - step.then)} again` : `${count(step.then - step.now)} skipped`) },
        ], preview.queues),
      ],
    ],
  };
}
