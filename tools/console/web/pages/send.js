// @ts-check
// The dialogs that send a new message, and that redeliver a stored one.

import { form, tell } from "../form.js";
import { to } from "../parts.js";
import { order } from "../server.js";

/** @param {string} text One `name=value` a line. */
function properties(text) {
  const found = new Map();
  for (const line of text.split(/\r?\n/).filter((one) => one.trim())) {
    const at = line.indexOf("=");
    const name = line.slice(0, at).trim();
    if (at < 0 || !name) throw new Error(`Write the property “${line}” as name=value.`);
    if (found.has(name)) throw new Error(`The property ${name} is set twice.`);
    found.set(name, line.slice(at + 1));
  }
  return Object.fromEntries(found);
}

/**
 * @param {import("../parts.js").Route} route
 * @param {string} topic
 */
export function send(route, topic) {
  form({
    title: `Send a message to ${topic}`,
    fields: [
      { name: "body", label: "Body", kind: "body", required: true, value: "hello", rows: 5 },
      { name: "tag", label: "Tag" },
      { name: "keys", label: "Keys", hint: "Separated by spaces. Messages can be queried by key." },
      { name: "properties", label: "Properties", kind: "body", rows: 2, hint: "One name=value a line. SQL92 filters read them." },
      { name: "message_group", label: "FIFO key", hint: "The message group: it goes to the queue that 5.x producers use for this key." },
      { name: "delay_seconds", label: "Delay in seconds", kind: "number", value: 0 },
      { name: "delay_level", label: "Or a delay level", kind: "number", value: 0, hint: "By default, level 1 is 1 second and level 18 is 2 hours." },
    ],
    label: "Send",
    run: async (values) => {
      // A form turns the line breaks of a text area into CR LF in some browsers.
      const body = values.body.replaceAll("\r\n", "\n");
      const sent = await order("send", { ...values, body, properties: properties(values.properties), topic });
      tell(`Stored in queue ${sent.queue} of ${sent.broker}. `, { href: to("message", topic, sent.place || sent.id), text: "View message" });
      route.refresh();
    },
  });
}

/**
 * @param {import("../parts.js").Route} route
 * @param {{topic: string, place: string}} message
 * @param {string} group
 */
export function redeliver(route, message, group) {
  form({
    title: `Redeliver to ${group}`, label: "Redeliver",
    text: `Only ${group} gets the message again, with the same ID and all its attempts.`,
    run: async () => {
      const { warning } = await order("redeliver", { topic: message.topic, id: message.place, group });
      tell(warning ?? `Message redelivered to ${group}.`);
      route.refresh();
    },
  });
}
