// @ts-check
// The dialogs that send a new message, and that redeliver a stored one.

import { form, tell } from "../form.js";
import { t } from "../language.js";
import { to } from "../parts.js";
import { order } from "../server.js";

/** @param {string} text One `name=value` a line. */
function properties(text) {
  const found = new Map();
  for (const line of text.split(/\r?\n/).filter((one) => one.trim())) {
    const at = line.indexOf("=");
    const name = line.slice(0, at).trim();
    if (at < 0 || !name) throw new Error(t("Write the property “{0}” as name=value.", line));
    if (found.has(name)) throw new Error(t("The property {0} is set twice.", name));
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
    title: t("Send a message to {0}", topic),
    fields: [
      { name: "body", label: t("Body"), kind: "body", required: true, value: "hello", rows: 5 },
      { name: "tag", label: t("Tag") },
      { name: "keys", label: t("Keys"), hint: t("Separated by spaces. Messages can be queried by key.") },
      { name: "properties", label: t("Properties"), kind: "body", rows: 2, hint: t("One name=value a line. SQL92 filters read them.") },
      { name: "message_group", label: t("FIFO key"), hint: t("The message group: it goes to the queue that 5.x producers use for this key.") },
      { name: "delay_seconds", label: t("Delay in seconds"), kind: "number", value: 0 },
      { name: "delay_level", label: t("Or a delay level"), kind: "number", value: 0, hint: t("By default, level 1 is 1 second and level 18 is 2 hours.") },
    ],
    label: t("Send"),
    run: async (values) => {
      // A form turns the line breaks of a text area into CR LF in some browsers.
      const body = values.body.replaceAll("\r\n", "\n");
      const sent = await order("send", { ...values, body, properties: properties(values.properties), topic });
      // A delayed message waits in a system topic, whose queue means nothing to its sender.
      const isDelayed = values.delay_seconds > 0 || values.delay_level > 0;
      const stored = isDelayed ? t("Stored on {0}, and delivered when it is due. ", sent.broker) : t("Stored in queue {0} of {1}. ", sent.queue, sent.broker);
      tell(stored, { href: to("message", topic, sent.place || sent.id), text: t("View message") });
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
    title: t("Redeliver to {0}", group), label: t("Redeliver"),
    text: t("Only {0} gets the message again, with the same ID and all its attempts.", group),
    run: async () => {
      const { warning } = await order("redeliver", { topic: message.topic, id: message.place, group });
      tell(warning ?? t("Message redelivered to {0}.", group));
      route.refresh();
    },
  });
}
