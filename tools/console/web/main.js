// The frame around the pages: where we are, who we are, what the keys do, and the page that is drawn again and again.
//
// A page is `(route) => ({title, load, draw, blank, every})`: `load` asks the server, `draw` makes elements of the answer, and `blank`
// those that need none. A drawing that is overdue says how old it is. One that is too old, or whose request is refused, is removed.

import { become, h, redraw, svg } from "./dom.js";
import { form, tell } from "./form.js";
import { heard, isChinese, t, turnLanguage } from "./language.js";
import { button, missing, to } from "./parts.js";
import { Refused, ask, order } from "./server.js";
import { count, moment, span } from "./text.js";
import { TRANSLATED } from "./zh.js";
import { broker, brokers } from "./pages/broker.js";
import configuration from "./pages/configuration.js";
import consumers from "./pages/consumers.js";
import deadLetters from "./pages/dead_letters.js";
import delayed from "./pages/delayed.js";
import group from "./pages/group.js";
import groups from "./pages/groups.js";
import lite from "./pages/lite.js";
import message from "./pages/message.js";
import messages from "./pages/messages.js";
import overview from "./pages/overview.js";
import producers from "./pages/producers.js";
import reset from "./pages/reset.js";
import topic from "./pages/topic.js";
import topics from "./pages/topics.js";
import user from "./pages/user.js";
import users from "./pages/users.js";

const PAGES = { "": overview, brokers, broker, topics, topic, lite, groups, group, reset, messages, message, delayed, "dead-letters": deadLetters, configuration, consumers, producers, users, user };

/** Address, key after `g`, name, and the pages that belong to it. */
const PLACES = [
  ["", "o", t("Overview"), []],
  ["brokers", "b", t("Brokers"), ["broker"]],
  ["topics", "t", t("Topics"), ["topic"]],
  ["lite", "i", t("Lite topics"), []],
  ["groups", "c", t("Consumer groups"), ["group", "reset"]],
  ["consumers", "n", t("Consumers"), []],
  ["producers", "p", t("Producers"), []],
  ["messages", "m", t("Messages"), ["message"]],
  ["delayed", "l", t("Delayed"), []],
  ["dead-letters", "d", t("Dead letters"), []],
  ["users", "u", t("Users"), ["user"]],
  ["configuration", "s", t("Configuration"), []],
];

/** The pages of an observer, who sees no messages. The server refuses the requests of the others. */
const FOR_OBSERVERS = ["", "brokers", "broker", "topics", "topic", "lite", "groups", "group", "consumers", "producers", "dead-letters"];

const mayOpen = (name) => session.may_read || FOR_OBSERVERS.includes(name);
const places = () => PLACES.filter(([name]) => mayOpen(name));

/** How long the next answer of a page may be overdue before the page says how old it is. */
const LATE_MS = 3000;
/** The same before the page is too old, if its last request has failed, and if that request is still in flight. */
const FAILED_MS = 5000;
const PENDING_MS = 30000;

/** How often the page asks whether its user's role has changed. */
const SESSION_MS = 5000;
/** The longest time for which a pressed pointer delays a drawing. A native menu hides its release from the page. */
const PRESS_MS = 1000;

const main = h("main", { id: "main", tabindex: "-1" });
const rail = h("nav", { class: "rail", "aria-label": t("Pages") });
let session;
let page;
let turn = 0;
/** Whether the menu is unfolded, on a screen that is too narrow to show it always. */
let isMenuOpen = false;
/** The timer that ends a press of the pointer, while one lasts. */
let pressed;

/** A part of the address. One that was typed may have a percent sign that encodes nothing. */
function decoded(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

/** `#/topic/NAME?from=50` as `{name, parts, values}`. */
function route() {
  const [path, query] = location.hash.replace(/^#\/?/, "").split("?");
  const [name, ...parts] = path.split("/").map(decoded);
  return {
    name, parts, values: Object.fromEntries(new URLSearchParams(query)), mayChange: session.may_change, mayRead: session.may_read,
    /** The console may restart while a page is open. */
    get started() {
      return session.started;
    },
    /** Changes values of the address without a new page in the history. */
    set: (values) => {
      const kept = Object.entries({ ...route().values, ...values }).filter(([, value]) => value);
      history.replaceState(null, "", `#/${path}?${new URLSearchParams(kept)}`);
      redraw();
      refresh();
    },
    refresh: () => refresh(),
  };
}

const closeDialogs = () => document.querySelectorAll("dialog").forEach((dialog) => dialog.close());

function open() {
  const here = route();
  const make = PAGES[here.name];
  clearTimeout(page?.timer);
  [page, turn] = [undefined, turn + 1];
  main.replaceChildren();
  closeDialogs();
  isMenuOpen = false;
  drawRail();
  if (!make) {
    main.append(h("p", { class: "empty" }, t("Page not found.")));
    return;
  }
  if (!mayOpen(here.name)) {
    main.append(h("p", { class: "empty" }, t("An observer cannot open this page.")));
    return;
  }
  page = { ...make(here), drawn: 0 };
  document.title = `${page.title} · Trireme`;
  scrollTo(0, 0);
  refresh();
}

/** Asks and draws; whatever was asked before counts no more. */
async function refresh() {
  if (!page) return;
  const [mine, shown] = [++turn, page];
  clearTimeout(shown.timer);
  try {
    const data = await shown.load?.();
    if (mine !== turn) return;
    // The list has become shorter than the address says.
    if (data?.rows?.length === 0 && route().values.from) return route().set({ from: "" });
    shown.drawn = Date.now();
    shown.trouble = undefined;
    shown.data = data;
  } catch (error) {
    if (mine !== turn) return;
    if (error.status === 401) return signIn();
    if (!(error instanceof Refused)) console.error(error);
    // A refusal is an answer; a cluster that does not answer may be busy.
    if (!shown.every || ![0, 502].includes(error.status)) shown.drawn = 0;
    shown.trouble = error.message;
  }
  draw(shown);
  if (shown.every) {
    shown.timer = setTimeout(() => (document.hidden ? (shown.timer = setTimeout(refresh, 1000)) : refresh()), shown.every);
  }
}

/** For how long the next answer of a page has been due. A page that does not poll is never overdue. */
const overdue = ({ drawn, every }) => (drawn && every ? Date.now() - drawn - every : 0);

function draw(shown) {
  // A press that leaves a field changes the page. The button must stay under the pointer until its click.
  if (pressed) return;
  const { drawn, every, trouble } = shown;
  const isKnown = drawn > 0 && overdue(shown) <= (trouble ? FAILED_MS : PENDING_MS);
  const isLate = isKnown && (trouble || overdue(shown) > LATE_MS);
  const age = span(Date.now() - drawn);
  const problem = !isKnown && [trouble, drawn > 0 && t("The current state is unknown: the last data are {0} old.", age)].filter(Boolean).join(" ");
  const fresh = h("main", { id: "main", tabindex: "-1" },
    h("div", { class: isLate ? "late" : "trouble", role: isLate ? "status" : "alert" }, isLate ? t("Last updated {0} ago.", age) : problem),
    session.users_refusal && h("p", { class: "trouble", role: "alert", "data-key": "users" }, t("The console has refused its file of users, so the previous users stay in force: {0}", heard(session.users_refusal))),
    !every && h("p", { class: "loaded" }, isKnown && h("small", {}, t("As of {0}.", moment(drawn))), button(t("Refresh"), refresh, "quiet")),
    isKnown ? shown.draw(shown.data) : shown.blank?.());
  become(main, fresh);
}

function release() {
  clearTimeout(pressed);
  pressed = undefined;
  redraw();
}

/** Follows a change of the user's role or of the file of users. */
async function checkSession() {
  if (!session || document.hidden) return;
  const current = await ask("session").catch((error) => error);
  if (!session) return;
  if (current.status === 401) return signIn();
  if (current instanceof Error) return;
  const hasOtherRole = ["user", "may_change", "may_read"].some((key) => current[key] !== session[key]);
  session = current;
  if (hasOtherRole) open();
  else redraw();
}

function showMenu(isOpen) {
  isMenuOpen = isOpen;
  drawRail();
}

const languageButton = () => h("button", { type: "button", onclick: turnLanguage }, isChinese ? "English" : "中文");

function drawRail() {
  const { name } = route();
  become(rail, h("nav", { class: isMenuOpen ? "rail is-open" : "rail", "aria-label": t("Pages") },
    h("a", { class: "brand", href: "#/" },
      svg("svg", { viewBox: "0 0 26 20", "aria-hidden": "true" }, [[3, 23], [10, 17], [17, 11]].map(([y, x]) => svg("path", { d: `M2 ${y}H${x}` }))), "Trireme"),
    isChinese && h("small", { class: "translated" }, TRANSLATED),
    h("button", { type: "button", class: "menu", "aria-expanded": String(isMenuOpen), onclick: () => showMenu(!isMenuOpen) }, t("Menu")),
    h("ul", { onclick: () => showMenu(false) }, places().map(([path, key, text, children]) => h("li", {},
      h("a", { href: `#/${path}`, "aria-current": path === name || children.includes(name) ? "page" : undefined, title: `g ${key}` }, text)))),
    h("div", { class: "foot" },
      !session.may_change && h("span", { class: "state calm" }, session.may_read ? t("read only") : t("observer")),
      h("button", { type: "button", onclick: jump, title: "/" }, t("Search")),
      h("button", { type: "button", onclick: turnLight }, t("Toggle theme")),
      languageButton(),
      session.is_proxied && h("small", {}, session.user),
      session.has_users && !session.is_proxied && h("button", { type: "button", onclick: signOut }, t("Sign out {0}", session.user)),
      h("small", {}, session.version))));
}

function turnLight() {
  const isDark = getComputedStyle(document.documentElement).getPropertyValue("color-scheme") === "dark"
    || (document.documentElement.style.colorScheme === "" && matchMedia("(prefers-color-scheme: dark)").matches);
  light(isDark ? "light" : "dark");
}

function light(scheme) {
  if (!["light", "dark"].includes(scheme)) return;
  document.documentElement.style.colorScheme = scheme;
  localStorage.setItem("light", scheme);
}

function signIn() {
  clearTimeout(page?.timer);
  [session, page, turn] = [undefined, undefined, turn + 1];
  const problem = h("p", { class: "problem", role: "alert" });
  const submit = async (event) => {
    event.preventDefault();
    try {
      await order("sign-in", Object.fromEntries(new FormData(event.target)));
      await start();
    } catch (error) {
      problem.textContent = error.message;
    }
  };
  document.body.replaceChildren(h("form", { class: "door", onsubmit: submit }, h("h1", {}, "Trireme"),
    h("label", {}, t("Name"), h("input", { name: "name", autocomplete: "username", required: true, autofocus: true })),
    h("label", {}, t("Password"), h("input", { name: "password", type: "password", autocomplete: "current-password", required: true })),
    problem, h("button", { class: "primary" }, t("Sign in")), languageButton(), isChinese && h("p", { class: "dim" }, TRANSLATED)));
  document.querySelector("input").focus();
}

async function signOut() {
  try {
    await order("sign-out");
    signIn();
  } catch (error) {
    tell(t("You are still signed in. {0}", error.message));
  }
}

/** Finds topics and groups by a part of their names, from anywhere. */
function jump() {
  if (document.querySelector("dialog")) return;
  const found = h("ul", { class: "found" });
  let asked = 0;
  const look = async (event) => {
    const [text, mine] = [event.target.value.trim(), ++asked];
    if (!text) return found.replaceChildren();
    const lists = await Promise.all([ask("topics", { text, count: 8 }), ask("groups", { text, count: 8 })]).catch((error) => error);
    if (mine !== asked) return;
    if (lists instanceof Error) return found.replaceChildren(h("li", { class: "problem" }, lists.message));
    const [inTopics, inGroups] = lists;
    const line = (kind, name) => h("li", {}, h("a", { href: to(kind, name), onclick: () => dialog.close() }, name, h("small", {}, kind === "topic" ? t("topic") : t("group"))));
    const more = inTopics.total + inGroups.total - inTopics.rows.length - inGroups.rows.length;
    const notes = [missing({ ...inTopics.late, ...inGroups.late }), more > 0 && h("small", {}, t("{0} more.", count(more)))].flat(2).filter(Boolean);
    found.replaceChildren(...inTopics.rows.map((row) => line("topic", row.name)), ...inGroups.rows.map((row) => line("group", row.name)), ...notes.map((note) => h("li", {}, note)));
  };
  const dialog = h("dialog", { class: "jump", "aria-label": t("Search"), onclose: () => dialog.remove() },
    h("form", { onsubmit: (event) => { event.preventDefault(); found.querySelector("a")?.click(); } },
      h("input", { type: "search", placeholder: t("Topic or consumer group"), "aria-label": t("Topic or consumer group"), oninput: look })), found);
  document.body.append(dialog);
  dialog.showModal();
}

function help() {
  const keys = [["/", t("find a topic or group")], ...places().map(([, key, text]) => [`g ${key}`, text]), ["j, k", t("next and previous row")], ["Enter", t("open")], ["?", t("this list")]];
  form({ title: t("Keyboard shortcuts"), text: h("span", { class: "keys" }, keys.map(([key, text]) => [h("kbd", {}, key), h("span", {}, text)])), label: t("Close"), run: async () => {} });
}

/** Moves through the links at the beginning of a table's rows. */
function step(by) {
  const links = [...main.querySelectorAll("tbody td:first-child a")];
  const at = links.indexOf(document.activeElement);
  links[at < 0 ? 0 : Math.min(Math.max(at + by, 0), links.length - 1)]?.focus();
}

let isGoing = false;
function press(event) {
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest?.("input, textarea, select, dialog")) return;
  const place = isGoing && session && places().find(([, key]) => key === event.key);
  isGoing = event.key === "g" && !isGoing;
  const act = place ? () => { location.hash = `#/${place[0]}`; } : { "/": jump, "?": help, j: () => step(1), k: () => step(-1) }[event.key];
  if (act) {
    event.preventDefault();
    act();
  }
}

async function start() {
  try {
    session = await ask("session");
  } catch (error) {
    if (error.status === 401) return signIn();
    document.body.replaceChildren(h("p", { class: "empty" }, error.message));
    setTimeout(start, 2000);
    return;
  }
  document.body.replaceChildren(h("a", { class: "skip", href: "#main", onclick: (event) => { event.preventDefault(); main.focus(); } }, t("Skip to content")), rail, main);
  open();
}

light(localStorage.getItem("light"));
document.documentElement.lang = isChinese ? "zh-Hans" : "en";
addEventListener("redraw", () => page && draw(page));
setInterval(() => page && overdue(page) > LATE_MS && draw(page), 1000);
addEventListener("hashchange", () => session && open());
addEventListener("keydown", press);
addEventListener("pointerdown", () => {
  clearTimeout(pressed);
  pressed = setTimeout(release, PRESS_MS);
});
addEventListener("click", release);
addEventListener("pointercancel", release);
setInterval(checkSession, SESSION_MS);
start();
