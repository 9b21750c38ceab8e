// @ts-check
// Saves messages as a file of JSON lines, which `mqadmin produce --json` reads.

import { h } from "../dom.js";
import { form, tell } from "../form.js";
import { t } from "../language.js";
import { ask } from "../server.js";
import { bytes, several } from "../text.js";

/** The browser holds the whole file until it is saved. */
const BYTES_MAX = 256 * 1024 * 1024;

/**
 * @param {string} name The file's name without its extension.
 * @param {Record<string, string | number | undefined>} selection The values of a list of messages.
 * @param {() => boolean} isCancelled
 */
async function save(name, selection, isCancelled) {
  const parts = [];
  let missing;
  let unreadable;
  let partial;
  let [count, size, cursor, until] = [0, 0, undefined, undefined];
  do {
    /** @type {{lines: string, count: number, next: any, until: any, partial?: string[], late: import("../parts.js").Late}} */
    const part = await ask("download", { ...selection, cursor, until });
    if (isCancelled()) return;
    parts.push(new Blob([part.lines]));
    [count, size, cursor, until] = [count + part.count, size + parts[parts.length - 1].size, part.next, part.until];
    missing = Object.keys(part.late).filter((broker) => part.late[broker] === 0);
    unreadable = Object.keys(part.late).filter((broker) => part.late[broker] === null);
    partial = part.partial;
    if (size > BYTES_MAX) throw new Error(t("The messages have more than {0}. Choose a later time or a filter, or use mqadmin tail --json.", bytes(BYTES_MAX)));
    tell(`${several(count, "message")}, ${bytes(size)}${cursor ? t(" so far…") : "."}`);
  } while (cursor);
  const href = URL.createObjectURL(new Blob(parts, { type: "application/x-ndjson" }));
  h("a", { href, download: `${name}.jsonl` }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60000);
  if (missing.length) throw new Error(t("The file has {0}, but none of a broker that is down: {1}.", several(count, "message"), missing.join(", ")));
  if (unreadable.length) throw new Error(t("The topic is not readable on {0}.", unreadable.join(", ")));
  if (partial) throw new Error(t("The result is partial: {0} may have more messages with this key.", partial.join(", ")));
}

/**
 * Opens the dialog that downloads messages.
 * @param {string} name
 * @param {string} what The messages, in words.
 * @param {Record<string, string | number | undefined>} selection
 */
export function download(name, what, selection) {
  form({
    title: t("Download messages"), label: t("Save file"),
    text: t("Saves {0} as JSON lines, one message a line. mqadmin produce --json reads this form.", what),
    run: (_, __, isCancelled) => save(name, selection, isCancelled),
  });
}
