// @ts-check
// One user of the brokers, and its permissions.

import { h } from "../dom.js";
import { form, tell } from "../form.js";
import { button, facts, heading, section, state, table } from "../parts.js";
import { ask, order } from "../server.js";
import { SUPER, create, differences, isPartial, status, type, warnings } from "./users.js";

/**
 * @typedef {import("./users.js").User} User
 * @typedef {import("./users.js").Permission} Permission
 */

const ACTIONS = ["Pub", "Sub", "Get", "List", "Create", "Update", "Delete", "All"];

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
    const all = Object.values(known.brokers);
    const fields = [
      { ...SUPER, value: all.every((one) => one.is_super) },
      { name: "is_enabled", label: "Enabled", kind: "check", value: all.every((one) => one.is_enabled) },
    ];
    form({
      title: `Edit ${name}`,
      fields: [{ name: "password", label: "New password", kind: "password", hint: "Leave it empty to keep the password." }, ...fields],
      run: (values) => change("user", { ...values, password: values.password || undefined, name }, `${name} updated.`),
    });
  }

  const remove = () => form({
    title: `Delete ${name}`, text: "This deletes the user and its permissions. Clients that use it are refused at once.", label: "Delete", danger: true, repeat: name,
    run: async () => {
      await order("user/delete", { name });
      tell(`${name} deleted.`);
      location.hash = "#/users";
    },
  });

  /** @param {Permission} [known] */
  const grant = (known) => form({
    title: known ? `Permission of ${name} for ${known.resource}` : `New permission for ${name}`,
    fields: [
      ...(known ? [] : [{ name: "resource", label: "Resource", required: true, hint: "Topic:orders, Group:shop-*, Cluster:DefaultCluster, or * for everything. Replaces the user's permission for the same resource." }]),
      { name: "actions", label: "Actions", kind: "checks", options: ACTIONS, value: known?.actions ?? [], hint: "A producer needs Pub on its topic. A consumer needs Sub on its topic and on its group." },
      { name: "decision", label: "Decision", options: [["Allow", "Allow"], ["Deny", "Deny"]], value: known?.decision ?? "Allow" },
      { name: "source_ips", label: "Source addresses", value: known?.source_ips.join(", "), hint: "Addresses or networks such as 10.0.0.0/8, separated by commas. Empty for any." },
    ],
    run: (values) => change("permission", {
      user: name, is_default: known?.is_default, resource: known?.resource ?? values.resource.trim(),
      actions: values.actions, decision: values.decision, source_ips: values.source_ips.split(/[\s,]+/).filter(Boolean),
    }, `Permission of ${name} saved.`),
  });

  /** @param {Permission} known */
  const revoke = ({ resource, is_default }) => form({
    title: `Remove the permission of ${name} for ${resource}`, label: "Remove", danger: true,
    run: () => change("permission/delete", { user: name, resource, is_default }, `Permission of ${name} removed.`),
  });

  /**
   * @param {User} known
   * @returns {import("../parts.js").Column<Permission>[]}
   */
  const columns = (known) => [
    { name: "Resource", kind: "text", of: (one) => [h("code", {}, one.resource), one.is_default && h("small", {}, "default policy"), isPartial(known, one) && h("div", { class: "mixed" }, `only on ${one.brokers.join(", ")}`)] },
    { name: "Actions", kind: "text", of: (one) => one.actions.join(", ") },
    { name: "Decision", kind: "text", of: (one) => [state(one.decision === "Allow" ? "good" : "bad", one.decision.toLowerCase()), one.source_ips.length > 0 && h("small", {}, `from ${one.source_ips.join(", ")}`)] },
    { name: "", kind: "text", of: (one) => route.mayChange && [button("Change", () => grant(one), "quiet"), button("Remove", () => revoke(one), "quiet")] },
  ];

  return {
    title: name,
    every: 10000,
    load: () => ask("user", { name }),
    /** @param {import("./users.js").Cluster & {user: User | null}} data */
    draw: (data) => {
      const known = data.user;
      if (!known) return [heading(name), warnings(data)];
      const [isOwn, isInner] = [name === data.console_user, data.inner_users.includes(name)];
      return [
        heading(name, route.mayChange && [
          button("Add permission", () => grant(), "primary"),
          known.missing_at.length > 0 && button("Create where missing", () => create(route, known)),
          !isOwn && [button("Edit", () => edit(known)), !isInner && button("Delete", remove, "danger quiet")],
        ]),
        warnings(data),
        isOwn && h("p", { class: "empty" }, "The console signs its requests as this user. Use mqadmin to change or delete it."),
        isInner && h("p", { class: "late" }, "The brokers sign their own requests as this user (innerClientAuthenticationCredentials). The console does not delete, disable or demote it."),
        facts({ Type: type(known), Status: [status(known), differences(known)], Brokers: Object.keys(known.brokers).join(", ") }),
        section("Permissions", table(columns(known), known.permissions, type(known) === "super" ? "A super user may do everything." : "No permissions yet.")),
      ];
    },
  };
}
