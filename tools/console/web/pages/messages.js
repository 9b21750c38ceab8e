// Finding messages: page by page, by their content, and as they arrive.

import { h } from "../dom.js";
import { t } from "../language.js";
import { button, choice, filtered, heading, missing, pageButton, search, state, timeField, unless } from "../parts.js";
import { ask, now } from "../server.js";
import { count, instant, several } from "../text.js";
import { download } from "./download.js";
import { lines } from "./lines.js";
import { send } from "./send.js";

const WAYS = [["", t("latest")], ["time", t("by time")], ["offset", t("by queue and offset")], ["key", t("by key")], ["id", t("by message ID")]];
/** The lines that a live tail keeps. */
const TAIL_MAX = 200;

/** Buttons for the pages before and after this one, where there are any, and a note. */
export const steps = (previous, next, note) => (previous || next || note) && h("nav", { class: "pager", "data-key": "pager", "aria-label": t("Pagination") },
  pageButton(t("Previous"), previous),
  pageButton(t("Next"), next),
  h("span", {}, note));

/**
 * A list that is read page by page. Its cursors are part of the browser's history, so "Back" returns to the same page, and a change of
 * the selection with `route.set` to the first.
 */
export function paged(route) {
  const go = (others) => () => {
    history.replaceState({ cursors: others }, "");
    route.refresh();
  };
  return {
    load: async (selection) => {
      const cursors = history.state?.cursors ?? [];
      return { ...await ask("search", { ...selection, cursor: cursors.at(-1) }), cursors };
    },
    steps: ({ cursors, next, rows, scanned, remaining }) => steps(cursors.length > 0 && go(cursors.slice(0, -1)), next && go([...cursors, next]), [
      cursors.length > 0 && t("Page {0}.", cursors.length + 1),
      scanned > rows.length && t("{0} of {1} matched.", count(rows.length), several(scanned, "message")),
      next && (scanned > rows.length ? t("{0} more to search.", count(remaining)) : t("{0} more.", count(remaining))),
    ].filter(Boolean).join(" ")),
  };
}

/** A list to which each poll adds what has arrived since the last one. */
function tail() {
  let last = {};
  return async (selection) => {
    const selected = JSON.stringify(selection);
    const before = last.selected === selected ? last : { rows: [], skipped: 0 };
    const found = await ask("search", { ...selection, since: before.head, opened: before.opened });
    const skipped = before.head ? before.skipped + found.remaining : 0;
    const older = before.rows.map((row, at) => (at === 0 ? { ...row, skipped: (row.skipped ?? 0) + found.remaining } : row));
    last = { ...found, selected, skipped, opened: before.opened ?? found.at, rows: [...found.rows, ...older].slice(0, TAIL_MAX) };
    return last;
  };
}

/** What a download has, in words. */
function described({ topic, by, text, time, filter, broker, queue, offset }) {
  if (by === "id") return t("this message");
  const which = {
    key: t("the listed messages of {0} with the key {1}", topic, text),
    time: t("the messages of {0} since {1}", topic, instant(time)),
    offset: t("the messages of {0} in queue {1} of {2}, from offset {3}", topic, queue, broker, offset || 0),
  }[by] ?? t("all retained messages of {0}", topic);
  return filter ? t("{0} that contain “{1}”", which, filter) : which;
}

export default function messages(route) {
  const [isLive, opened, list, follow, rows] = [Boolean(route.values.live), now(), paged(route), tail(), lines()];
  /** The queues of the topic, while the page lists one of them. */
  let queues = [];
  let tailed;
  const selection = () => {
    const { topic, by, text, time, filter, broker = queues[0]?.broker, queue = queues[0]?.id, offset } = filtered();
    return { topic, by, text, filter, time: by === "time" ? Number(time ?? opened - 600000) : undefined, ...(by === "offset" && { broker, queue, offset }) };
  };
  // A new address opens the page again, with or without polling.
  const setLive = (live) => {
    const { topic = "", filter = "" } = selection();
    location.hash = `#/messages?${new URLSearchParams(Object.entries({ topic, filter, live }).filter(([, value]) => value))}`;
  };
  const known = h("datalist", { id: "topics", "data-keep": "" });
  const suggest = async (event) => {
    const { rows } = await ask("topics", { text: event.target.value, kind: "all", count: 20 });
    known.replaceChildren(...rows.map((row) => h("option", { value: row.name })));
  };
  const input = (label) => h("input", {
    type: "search", class: "search", "data-keep": "", "data-key": label, placeholder: label, "aria-label": label, spellcheck: "false", value: selection().text,
    onchange: (event) => route.set({ text: event.target.value.trim() }),
  });
  const position = ({ broker, queue, offset }) => {
    const chosen = queues.findIndex((one) => one.broker === broker && one.id === Number(queue));
    const names = queues.map((one, at) => [at, `${one.broker} ${one.id}`]);
    return h("span", { class: "position", "data-key": `position ${broker} ${queue}` },
      choice(chosen, chosen < 0 ? [[chosen, "–"], ...names] : names, t("Queue"), (at) => route.set({ broker: queues[at].broker, queue: `${queues[at].id}`, offset: "" })),
      h("input", { type: "number", min: 0, "data-keep": "", value: offset, placeholder: t("Offset"), "aria-label": t("Offset"), onchange: (event) => route.set({ offset: event.target.value }) }),
      chosen >= 0 && h("small", {}, queues[chosen].max > queues[chosen].min ? t("has offsets {0} to {1}", queues[chosen].min, queues[chosen].max - 1) : t("has no messages")));
  };
  /** `found` is missing while the selection is incomplete, and `isKnown` is false while no request for it has succeeded. */
  const draw = (found, isKnown) => {
    const { topic, by, time, filter } = selection();
    const wanted = by === "time" ? t("Enter a time.") : t("Enter a key.");
    const prompt = by === "id" ? t("Enter a message ID. Without a topic, all topics are searched.") : topic ? wanted : t("Enter a topic.");
    const none = found?.partial ? t("Unknown: the data is incomplete.") : unless(found?.late, undefined);
    return [
      heading(t("Messages"),
        topic && button(isLive ? t("Stop live tail") : t("Live tail"), () => setLive(isLive ? "" : "1")),
        found && button(t("Download"), () => download(selection().topic || "message", described(selection()), selection())),
        route.mayChange && isKnown && topic && !topic.startsWith("%") && button(t("Send a message"), () => send(route, selection().topic), "primary")),
      h("div", { class: "tools" },
        h("input", { type: "search", list: "topics", "data-keep": "", value: topic, placeholder: t("Topic"), "aria-label": t("Topic"), spellcheck: "false", oninput: suggest, onchange: (event) => route.set({ topic: event.target.value.trim(), broker: "", queue: "", offset: "" }) }), known,
        h("span", {}, isLive ? isKnown && state("good", rows.isRead() ? t("paused while a message is open") : t("live")) : choice(by ?? "", WAYS, t("Query type"), (value) => route.set({ by: value, text: "" }))),
        by === "key" && input(t("Key")), by === "id" && input(t("Message ID")),
        by === "time" && timeField(time, t("Start time"), (value) => route.set({ time: `${value}` })),
        by === "offset" && queues.length > 0 && position(selection()),
        by !== "id" && search(filter, t("Filter by body, tag, key or property"), (value) => route.set({ filter: value }))),
      missing(found?.late),
      found?.partial && h("p", { class: "late" }, t("The result is partial: {0} may have more messages with this key.", found.partial.join(", "))),
      found?.skipped > 0 && h("p", { class: "late" }, t("Messages arrive faster than this page reads them: {0} skipped. A download has all.", count(found.skipped))),
      found ? rows.draw(found.rows, found.next && !isLive ? t("No match so far. The next page searches further.") : none) : isKnown && h("p", { class: "empty" }, prompt),
      found && !isLive && list.steps(found),
    ];
  };
  const load = async () => {
    const { topic, by, text, time } = selection();
    if ((by !== "id" && !topic) || ((by === "key" || by === "id") && !text) || Number.isNaN(time)) return undefined;
    if (by === "offset") ({ queues } = await ask("topic", { name: topic }));
    if (!isLive) return list.load(selection());
    if (!rows.isRead() || tailed?.topic !== topic) tailed = { ...await follow(selection()), topic };
    return tailed;
  };
  return {
    title: t("Messages"),
    every: isLive ? 1000 : undefined,
    load: async () => ({ topic: selection().topic, found: await load() }),
    draw: ({ topic, found }) => (topic === selection().topic ? draw(found, true) : draw(undefined, false)),
    blank: () => draw(undefined, false),
  };
}
