// @ts-check
// The brokers' users, and whether the brokers check them.

import { h } from "../dom.js";
import { form, tell } from "../form.js";
import { t } from "../language.js";
import { button, filtered, heading, missing, pager, search, setting, state, to, unless } from "../parts.js";
import { ask, order } from "../server.js";
import { table } from "../table.js";

/**
 * @typedef {{resource: string, actions: string[], decision: string, source_ips: string[], is_default: boolean, brokers: string[]}} Permission
 * @typedef {{is_super: boolean, is_enabled: boolean}} Settings
 * @typedef {{name: string, brokers: Record<string, Settings>, missing_at: string[], passwords_differ: boolean, former_password_expiry_ms: number | null, permissions: Permission[]}} User
 * @typedef {{checks: Record<string, string>, console_user: string, inner_users: string[], late: import("../parts.js").Late}} Cluster
 */

const SHOWN = 50;
/** Permissions of one user that the list names. */
const NAMED_MAX = 3;

export const SUPER = { name: "is_super", label: t("Super user"), kind: "check", hint: t("May do everything, whatever its permissions.") };

/** @type {Record<string, (brokers: string) => string>} */
const UNCHECKED = {
  nothing: (brokers) => t("Authentication is off on {0}: any client may do everything. Users and permissions take effect with authenticationEnabled=true and authorizationEnabled=true.", brokers),
  users: (brokers) => t("Authorization is off on {0}: every enabled user may do everything. Permissions take effect with authorizationEnabled=true.", brokers),
  accounts: (brokers) => t("RocketMQ 4 accounts (aclEnable=true) are in force on {0}, not these users. Change accounts in plain_acl.yml or with mqadmin updateAclConfig.", brokers),
};

/**
 * Says where users or permissions have no effect, and which brokers did not list theirs.
 * @param {Cluster} cluster
 */
export const warnings = ({ checks, late }) => [
  missing(late),
  Object.entries(UNCHECKED).map(([kind, text]) => {
    const brokers = Object.keys(checks).filter((broker) => checks[broker] === kind);
    return brokers.length > 0 && h("p", { class: "late", role: "status" }, text(brokers.join(", ")));
  }),
];

/** @param {User} user */
export const type = (user) => setting(user.brokers, (settings) => (settings.is_super ? t("super") : t("normal")));

/** @param {User} user */
export const isSuper = (user) => Object.values(user.brokers).every((settings) => settings.is_super);

/** @param {User} user */
export function status(user) {
  const text = setting(user.brokers, (settings) => (settings.is_enabled ? t("enabled") : t("disabled")));
  return state(Object.values(user.brokers).every((settings) => settings.is_enabled) ? "good" : "warn", text);
}

/**
 * Whether a broker that has the user lacks this permission.
 * @param {User} user
 * @param {Permission} permission
 */
export const isPartial = (user, permission) => permission.brokers.length < Object.keys(user.brokers).length;

/**
 * How the brokers disagree about a user.
 * @param {User} user
 */
export const differences = (user) => [
  user.missing_at.length > 0 && t("missing on {0}", user.missing_at.join(", ")),
  user.passwords_differ && t("password differs between brokers"),
  user.permissions.some((permission) => isPartial(user, permission)) && t("permissions differ between brokers"),
].filter(Boolean).map((text) => h("div", { class: "mixed" }, text));

/**
 * Opens the dialog that creates a user, or adds `known` to the brokers that lack it.
 * @param {import("../parts.js").Route} route
 * @param {User} [known]
 */
export function create(route, known) {
  const password = { name: "password", label: t("Password"), kind: "password", required: true, hint: t("Clients use it as their secretKey. The console never shows it.") };
  form({
    title: known ? t("Create {0} on {1}", known.name, known.missing_at.join(", ")) : t("New user"),
    text: known && t("The user gets its permissions too. Enter the password that it has on the other brokers."),
    fields: known ? [password] : [{ name: "name", label: t("Name"), required: true, hint: t("Clients use it as their accessKey.") }, password, SUPER],
    label: t("Create"),
    run: async (values, confirmed) => {
      const name = known?.name ?? values.name;
      await order("user/create", { ...(known && Object.values(known.brokers)[0]), ...values, name, confirmed });
      tell(t("{0} created. ", name), { href: to("user", name), text: t("Open") });
      route.refresh();
    },
  });
}

/** @param {User} user */
function summary(user) {
  if (isSuper(user)) return t("everything");
  const named = user.permissions.slice(0, NAMED_MAX).map((one) => (one.decision === "Deny" ? t("deny {0} on {1}", one.actions.join(", "), one.resource) : t("{0} on {1}", one.actions.join(", "), one.resource)));
  const more = user.permissions.length - named.length;
  return named.length ? `${named.join("; ")}${more ? t("; {0} more", more) : ""}` : h("span", { class: "dim" }, t("none"));
}

/** @param {import("../parts.js").Route} route */
export default function users(route) {
  return {
    title: t("Users"),
    every: 10000,
    load: () => ask("users", { ...filtered(), count: SHOWN }),
    /** @param {Cluster & import("../parts.js").Rows<User>} data */
    draw: (data) => {
      const { text, from } = filtered();
      /** @type {import("../table.js").Column<User>[]} */
      const columns = [
        { name: t("User"), by: "name", of: (user) => [h("a", { href: to("user", user.name) }, user.name), user.name === data.console_user && h("small", {}, t("used by this console")), data.inner_users.includes(user.name) && h("small", {}, t("used by the brokers"))] },
        { name: t("Type"), by: "type", of: type },
        { name: t("Status"), by: "status", of: (user) => [status(user), differences(user)] },
        { name: t("Permissions"), kind: "text wide", of: summary },
      ];
      return [
        heading(t("Users and permissions"), route.mayChange && button(t("New user"), () => create(route), "primary")),
        h("div", { class: "tools" }, search(text, t("Filter by name"), (value) => route.set({ text: value, from: "" }))),
        warnings(data),
        table(columns, data.rows, unless(data.late, text ? t("No users match “{0}”.", text) : t("No users yet.")), { route, sort: "name" }),
        pager(data.total, Number(from), SHOWN, (next) => route.set({ from: next || "" })),
      ];
    },
  };
}
