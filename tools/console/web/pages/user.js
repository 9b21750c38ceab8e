// @ts-check
// One user of the brokers, and its permissions.

import { h } from "../dom.js";
import { changes, form, perBroker, tell } from "../form.js";
import { t } from "../language.js";
import { button, facts, heading, section, state } from "../parts.js";
import { ask, order } from "../server.js";
import { table } from "../table.js";
import { moment, span } from "../text.js";
import { SUPER, create, differences, isPartial, isSuper, status, type, warnings } from "./users.js";

/**
 * @typedef {import("./users.js").User} User
 * @typedef {import("./users.js").Permission} Permission
 * @typedef {{age_ms: number, client: string, broker: string}} Signature
 * @typedef {{has_former: boolean, current: Signature | null, former: Signature | null, unasked: string[]}} Passwords
 */

const ACTIONS = ["Pub", "Sub", "Get", "List", "Create", "Update", "Delete", "All"];

const KEEPS = { name: "keeps_former", label: t("Keep the present password valid as the former one"), kind: "check", value: true, hint: t("It expires after 7 days. After a leak, do not keep it.") };

/** A user is active for this long after a signature. Source: `IN_USE_FOR_MS` in `signatures.rs`. */
const ACTIVE_TTL_MS = 120000;

/**
 * Says whether clients sign as a user; empty if none does.
 * @param {string} name
 * @param {Passwords} known
 */
function activity(name, { current, former, unasked }) {
  const [last] = [current, former].filter((one) => one !== null).sort((one, other) => one.age_ms - other.age_ms);
  if (last && last.age_ms < ACTIVE_TTL_MS) return t("User {0} is active: {1} signed {2} ago.", name, last.client, span(last.age_ms));
  return unasked.length > 0 ? t("The clients of {0} are unknown.", unasked.join(", ")) : "";
}

/** @param {Permission} [known] */
const permissionFields = (known) => [
  { name: "actions", label: t("Actions"), kind: "checks", options: ACTIONS, value: known?.actions ?? [], hint: t("A producer needs Pub on its topic. A consumer needs Sub on its topic and on its group, and Get too if it broadcasts.") },
  { name: "decision", label: t("Decision"), options: [["Allow", t("Allow")], ["Deny", t("Deny")]], value: known?.decision ?? "Allow" },
  { name: "source_ips", label: t("Source addresses"), value: known?.source_ips.join(", ") ?? "", hint: t("Addresses or networks such as 10.0.0.0/8, separated by commas. Empty for any.") },
];

/**
 * The values of such fields, with the source addresses as a list.
 * @param {Record<string, any>} values
 */
const withAddresses = (values) => ({ ...values, source_ips: values.source_ips?.split(/[\s,]+/).filter(Boolean) });

/** @param {import("../parts.js").Route} route */
export default function user(route) {
  const [name] = route.parts;

  /**
   * A change can reach only some brokers, so the page is refreshed after a failure too.
   * @param {string} what
   * @param {object} values
   * @param {string} done
   */
  async function change(what, values, done) {
    await order(what, values).finally(route.refresh);
    tell(done);
  }

  /** @param {User} known */
  function edit(known) {
    const fields = perBroker([SUPER, { name: "is_enabled", label: t("Enabled"), kind: "check" }], known.brokers);
    form({
      title: t("Edit {0}", name),
      fields: [{ name: "password", label: t("New password"), kind: "password", hint: t("Leave it empty to keep the password.") }, KEEPS, ...fields],
      run: (values, confirmed) => change("user", { ...changes(fields, values), password: values.password || undefined, is_only_password: !values.keeps_former, name, confirmed }, t("{0} updated.", name)),
    });
  }

  const remove = () => form({
    title: t("Delete {0}", name), text: t("This deletes the user and its permissions. Clients that use it are refused at once."), label: t("Delete"), danger: true, repeat: name,
    run: async (_, confirmed) => {
      await order("user/delete", { name, confirmed });
      tell(t("{0} deleted.", name));
      location.hash = "#/users";
    },
  });

  const dropFormer = () => form({
    title: t("Drop the former password of {0}", name), text: t("Clients that use it are refused at once."), label: t("Drop"), danger: true,
    run: (_, confirmed) => change("user/drop-former-password", { name, confirmed }, t("{0} updated.", name)),
  });

  /**
   * @param {Passwords} known
   * @param {number | null} expiryMs
   * @param {boolean} mayDrop
   */
  function passwords(known, expiryMs, mayDrop) {
    const expiry = expiryMs === null ? t("never") : moment(expiryMs);
    const rows = [{ name: t("current"), last: known.current, isFormer: false }, { name: t("former"), last: known.former, isFormer: true }];
    return section(t("Passwords"),
      known.unasked.length > 0 && h("p", { class: "late" }, t("The clients of {0} are unknown.", known.unasked.join(", "))),
      table([
        { name: t("Password"), of: (row) => row.name },
        { name: t("Last signature"), kind: "text", of: ({ last }) => (last ? t("{0} ago, from {1} at {2}", span(last.age_ms), last.client, last.broker) : t("none since the brokers started")) },
        { name: t("Expires"), kind: "text", of: (row) => row.isFormer && known.has_former && expiry },
        { name: "", kind: "act", of: (row) => row.isFormer && known.has_former && mayDrop && button(t("Drop"), dropFormer, "quiet") },
      ], rows.filter((row) => !row.isFormer || known.has_former || row.last)));
  }

  const add = () => form({
    title: t("New permission for {0}", name),
    fields: [{ name: "resource", label: t("Resource"), required: true, hint: t("Topic:orders, Group:shop-*, Cluster:DefaultCluster, or * for everything.") }, ...permissionFields()],
    run: (values, confirmed) => change("permission/create", { ...withAddresses(values), user: name, resource: values.resource.trim(), confirmed }, t("Permission of {0} saved.", name)),
  });

  /**
   * The text of a dialog that can revoke an Allow. That needs no confirmation, so the dialog says beforehand whether the user is active.
   * @param {Permission} known
   */
  function revocation(known) {
    if (known.decision !== "Allow") return undefined;
    const notice = h("strong", { role: "status" });
    ask("user", { name }).then((data) => activity(name, data.passwords), (error) => error.message).then((text) => notice.append(text));
    return [t("Clients that lose a permission are refused at once."), " ", notice];
  }

  /** @param {Permission} known */
  function revise(known) {
    const fields = permissionFields(known);
    const shown = { user: name, resource: known.resource, is_default: known.is_default, broker: known.brokers[0] };
    form({
      title: t("Permission of {0} for {1}", name, known.resource), text: revocation(known), fields,
      run: (values, confirmed) => change("permission", { ...withAddresses(changes(fields, values)), ...shown, confirmed }, t("Permission of {0} saved.", name)),
    });
  }

  /** @param {Permission} known */
  const revoke = (known) => form({
    title: t("Remove the permission of {0} for {1}", name, known.resource), text: revocation(known), label: t("Remove"), danger: true,
    run: (_, confirmed) => change("permission/delete", { user: name, resource: known.resource, is_default: known.is_default, confirmed }, t("Permission of {0} removed.", name)),
  });

  /**
   * @param {User} known
   * @returns {import("../table.js").Column<Permission>[]}
   */
  const columns = (known) => [
    { name: t("Resource"), kind: "text", by: (one) => one.resource, of: (one) => [h("code", {}, one.resource), one.is_default && h("small", {}, t("default policy")), isPartial(known, one) && h("div", { class: "mixed" }, t("only on {0}", one.brokers.join(", ")))] },
    { name: t("Actions"), kind: "text", of: (one) => one.actions.join(", ") },
    { name: t("Decision"), kind: "text", by: (one) => one.decision, of: (one) => [state(one.decision === "Allow" ? "good" : "bad", one.decision === "Allow" ? t("allow") : t("deny")), one.source_ips.length > 0 && h("small", {}, t("from {0}", one.source_ips.join(", ")))] },
    { name: "", kind: "act", of: (one) => route.mayChange && [button(t("Change"), () => revise(one), "quiet"), button(t("Remove"), () => revoke(one), "quiet")] },
  ];

  return {
    title: name,
    every: 10000,
    load: () => ask("user", { name }),
    /** @param {import("./users.js").Cluster & {user: User | null, passwords: Passwords}} data */
    draw: (data) => {
      const known = data.user;
      if (!known) return [heading(name), warnings(data)];
      const [isOwn, isInner] = [name === data.console_user, data.inner_users.includes(name)];
      const superAt = Object.keys(known.brokers).filter((broker) => known.brokers[broker].is_super);
      return [
        heading(name, route.mayChange && [
          button(t("Add permission"), add, "primary"),
          known.missing_at.length > 0 && button(t("Create where missing"), () => create(route, known)),
          !isOwn && [button(t("Edit"), () => edit(known)), !isInner && button(t("Delete"), remove, "danger quiet")],
        ]),
        warnings(data),
        isOwn && h("p", { class: "empty" }, t("The console signs its requests as this user. Use mqadmin to change or delete it.")),
        isInner && h("p", { class: "late" }, t("The brokers sign their own requests as this user (innerClientAuthenticationCredentials). The console does not delete, disable or demote it.")),
        facts({ [t("Type")]: type(known), [t("Status")]: [status(known), differences(known)], [t("Brokers")]: Object.keys(known.brokers).join(", ") }),
        section(t("Permissions"),
          known.permissions.length > 0 && superAt.length > 0 && h("p", { class: "late" }, t("A super user may do everything: these permissions have no effect on {0}, not even those that deny.", superAt.join(", "))),
          table(columns(known), known.permissions, isSuper(known) ? t("A super user may do everything.") : t("No permissions yet."))),
        passwords(data.passwords, known.former_password_expiry_ms, route.mayChange && !isOwn),
      ];
    },
  };
}
