// Finding messages: page by page, by their content, and as they arrive.

import { h } from "../dom.js";
import { button, choice, clipped, filtered, heading, missing, search, state, table, to, unless } from "../parts.js";
import { ask } from "../server.js";
import { count, field, moment, several } from "../text.js";
import { download } from "./download.js";
import { send } from "./send.js";

const WAYS = [["", "latest"], ["time", "by time"], ["key", "by key"], ["id", "by message ID"]];
/** The lines that a live tail keeps. */
const TAIL_MAX = 200;

/** The page of a message: by its place, and by its unique key should it lie elsewhere by then. */
export const pageOf = (row) => `${to("message", row.topic, row.place)}${row.id === row.place ? "" : `?key=${encodeURIComponent(row.id)}`}`;

/** The lines of a list of messages. */
export const lines = (rows, more = [], empty = "No messages found.") => table([
  { name: "Stored", of: (row) => h("a", { href: pageOf(row) }, moment(row.stored)) },
  { name: "Tag", kind: "wide", of: (row) => clipped(row.tag) },
  { name: "Keys", kind: "wide", of: (row) => clipped(row.keys) },
  { name: "Body", kind: "body preview", of: (row) => (row.is_raw ? state("warn", "compressed body cannot be expanded") : row.preview) },
  { name: "Queue", kind: "number wide", of: (row) => `${row.broker} ${row.queue}` },
  { name: "Offset", kind: "number wide", of: (row) => row.offset },
  ...more,
], rows, empty);

/** Buttons for the pages before and after this one, where there are any, and a note. */
export const steps = (previous, next, note) => (previous || next || note) && h("nav", { class: "pager", "aria-label": "Pagination" },
  h("button", { type: "button", disabled: !previous, onclick: previous }, "Previous"),
  h("button", { type: "button", disabled: !next, onclick: next }, "Next"),
  h("span", {}, note));

/** A list that is read page by page. It returns to its first page when the selection changes. */
export function paged(route) {
  let [selected, cursors] = ["", []];
  const go = (others) => () => {
    cursors = others;
    route.refresh();
  };
  return {
    load: (selection) => {
      if (JSON.stringify(selection) !== selected) [selected, cursors] = [JSON.stringify(selection), []];
      return ask("search", { ...selection, cursor: cursors.at(-1) });
    },
    steps: ({ next, rows, scanned, remaining }) => steps(cursors.length > 0 && go(cursors.slice(0, -1)), next && go([...cursors, next]), [
      cursors.length > 0 && `Page ${cursors.length + 1}.`,
      scanned > rows.length && `${count(rows.length)} of ${several(scanned, "message")} matched.`,
      next && `${count(remaining)} more${scanned > rows.length ? " to search" : ""}.`,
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
    last = { ...found, selected, skipped, opened: before.opened ?? found.at, rows: [...found.rows, ...before.rows].slice(0, TAIL_MAX) };
    return last;
  };
}

/** What a download has, in words. */
function described({ topic, by, text, time, filter }) {
  if (by === "id") return "this message";
  const which = { key: `the listed messages of ${topic} with the key ${text}`, time: `the messages of ${topic} since ${moment(time)}` };
  return `${which[by] ?? `all retained messages of ${topic}`}${filter ? ` that contain “${filter}”` : ""}`;
}

export default function messages(route) {
  const [isLive, opened, list, follow] = [Boolean(route.values.live), Date.now(), paged(route), tail()];
  const selection = () => {
    const { topic, by, text, time, filter } = filtered();
    return { topic, by, text, filter, time: by === "time" ? Number(time) || opened - 600000 : undefined };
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
  return {
    title: "Messages",
    every: isLive ? 1000 : undefined,
    load: () => {
      const { topic, by, text } = selection();
      if ((by !== "id" && !topic) || ((by === "key" || by === "id") && !text)) return undefined;
      return isLive ? follow(selection()) : list.load(selection());
    },
    draw: (found) => {
      const { topic, by, time, filter } = selection();
      const prompt = by === "id" ? "Enter a message ID. Without a topic, all topics are searched." : `Enter a ${topic ? "key" : "topic"}.`;
      return [
        heading("Messages",
          topic && button(isLive ? "Stop live tail" : "Live tail", () => setLive(isLive ? "" : "1")),
          found && button("Download", () => download(topic || "message", described(selection()), selection())),
          route.mayChange && topic && !topic.startsWith("%") && button("Send a message", () => send(route, topic), "primary")),
        h("div", { class: "tools" },
          h("input", { type: "search", list: "topics", "data-keep": "", value: topic, placeholder: "Topic", "aria-label": "Topic", spellcheck: "false", oninput: suggest, onchange: (event) => route.set({ topic: event.target.value.trim() }) }), known,
          h("span", {}, isLive ? state("good", "live") : choice(by ?? "", WAYS, "Query type", (value) => route.set({ by: value, text: "" }))),
          by === "key" && input("Key"), by === "id" && input("Message ID"),
          by === "time" && h("input", { type: "datetime-local", step: 1, "data-keep": "", "data-key": "time", "aria-label": "Start time", value: field(time), onchange: (event) => route.set({ time: new Date(event.target.value).getTime() }) }),
          by !== "id" && search(filter, "Filter by body, tag, key or property", (value) => route.set({ filter: value }))),
        missing(found?.late),
        found?.skipped > 0 && h("p", { class: "late" }, `Messages arrive faster than this page reads them: ${count(found.skipped)} skipped. A download has all.`),
        found ? lines(found.rows, [], found.next && !isLive ? "No match so far. The next page searches further." : unless(found.late, undefined)) : h("p", { class: "empty" }, prompt),
        found && !isLive && list.steps(found),
      ];
    },
  };
}
