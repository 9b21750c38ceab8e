// Dialogs: a few fields, what they mean, and one order.

import { h } from "./dom.js";
import { clauses, heard, isChinese, t } from "./language.js";

/** The servers' numbers have 32 bits. */
const NUMBER_MAX = 2 ** 31 - 1;

/**
 * Opens a dialog. A field is `{name, label, value, kind, options, hint, required, min}`; `run` gets the values, and its error is
 * shown where it was caused. With `danger` the button warns, and with `repeat` a name has to be typed first.
 * If the server refuses with warnings, the dialog shows them, and the next `run` gets those that the user has confirmed.
 * A `run` of several requests ends when `isCancelled` returns true, which it does once the dialog is closed.
 * @param {{title: string, text?: unknown, fields?: object[], label?: string, danger?: boolean, repeat?: string, run: (values: Record<string, any>, confirmed: object[] | undefined, isCancelled: () => boolean) => Promise<void>}} dialog
 */
export function form({ title, text, fields = [], label = t("Save"), danger = false, repeat, run }) {
  const problem = h("p", { class: "problem", role: "alert" });
  const submit = h("button", { type: "submit", class: danger ? "danger" : "primary" }, label);
  const caution = h("div", { role: "alert" });
  let warnings;
  const warn = (current) => {
    warnings = current;
    caution.replaceChildren(...(current ? confirmation(current) : []));
  };
  const all = repeat ? [...fields, { name: "repeat", label: t("Type {0} to confirm", repeat), required: true }] : fields;
  const read = (data) => Object.fromEntries(all.map(({ name, kind }) => {
    const value = data.get(name);
    if (kind === "check") return [name, value !== null];
    if (kind === "checks") return [name, data.getAll(name)];
    return [name, kind === "number" ? Number(value) : value];
  }));
  const dialog = h("dialog", { onclose: () => dialog.remove(), "aria-label": title },
    h("form", {
      // A confirmation holds only for the values that caused the warnings.
      oninput: (event) => {
        if (!caution.contains(event.target)) warn();
      },
      onsubmit: async (event) => {
        event.preventDefault();
        const values = read(new FormData(event.target));
        if (repeat && values.repeat !== repeat) {
          problem.textContent = t("The name does not match.");
          return;
        }
        delete values.repeat;
        submit.disabled = true;
        problem.textContent = "";
        try {
          await run(values, warnings, () => !dialog.open);
          dialog.close();
        } catch (error) {
          if (!dialog.open) tell(error.message);
          else if (error.warnings) warn(error.warnings);
          else problem.textContent = error.message;
        }
        submit.disabled = false;
      },
    },
    h("h2", {}, title), text && h("p", {}, text), all.map(field), caution, problem,
    h("div", { class: "actions" }, h("button", { type: "button", onclick: () => dialog.close() }, t("Cancel")), submit)));
  document.body.append(dialog);
  dialog.showModal();
}

/** The warnings, and a box that the user has to tick. A second press of the button alone could be a double click. */
const confirmation = (warnings) => [
  ...warnings.map((warning) => h("p", { class: "late" }, heard(warning.text))),
  field({ name: "is_confirmed", label: t("Make the change despite these warnings"), kind: "check", required: true }),
];

function field({ name, label, value = "", kind = "text", options, hint, required, rows = 8, min = 0 }) {
  // Browsers ignore "off" for a password, and would fill in the one of the console's own sign-in.
  const shared = { name, required, autocomplete: kind === "password" ? "new-password" : "off", spellcheck: "false" };
  if (kind === "checks") {
    const box = (option) => h("label", { class: "check" }, h("input", { name, type: "checkbox", value: option, checked: value.includes(option) }), ` ${option}`);
    return h("fieldset", {}, h("legend", {}, label), options.map(box), hint && h("small", {}, hint));
  }
  if (kind === "check") {
    return h("label", { class: "check" }, h("input", { ...shared, type: "checkbox", checked: Boolean(value) }), ` ${label}`, hint && h("small", {}, hint));
  }
  const input = options
    ? h("select", shared, options.map(([key, text]) => h("option", { value: key, selected: key === value }, text)))
    : kind === "body" ? h("textarea", { ...shared, rows }, value)
      : h("input", { ...shared, type: kind, value, ...(kind === "number" && { min, max: NUMBER_MAX }) });
  return h("label", {}, label, input, hint && h("small", {}, hint));
}

/**
 * Fields for settings that each broker has by itself: one where all agree, else one a broker. `brokers` are the settings that
 * are there, by broker.
 */
export function perBroker(fields, brokers) {
  const all = Object.entries(brokers);
  return fields.flatMap((field) => {
    const value = all[0][1][field.name];
    if (all.every(([, settings]) => settings[field.name] === value)) return [{ ...field, value }];
    return all.map(([broker, settings]) => ({ ...field, name: `${field.name} ${broker}`, label: t("{0}, at {1}", field.label, broker), value: settings[field.name] }));
  });
}

/** Lists are the ticked boxes of a field, whose order means nothing. */
const isSame = (one, other) => (Array.isArray(one) ? String(one.toSorted()) === String(other.toSorted()) : one === other);

/** What was changed in such fields, as an order wants it: the rest is not sent, and stays as it is. */
export function changes(fields, values) {
  const changed = { brokers: {} };
  for (const { name } of fields.filter((one) => !isSame(values[one.name], one.value))) {
    const [key, ...broker] = name.split(" ");
    if (broker.length) (changed.brokers[broker.join(" ")] ??= {})[key] = values[name];
    else changed[key] = values[name];
  }
  return changed;
}

let vanish;

/** What a deletion has cost at one broker name, from the warning that announced it. */
function cost(warning) {
  const [, broker, harms] = warning.match(/ on (\S+) would be deleted, and (.+)$/s) ?? [];
  if (!broker) return heard(warning);
  return t("On {0}, {1}.", broker, isChinese ? clauses(harms) : harms.replaceAll(" has ", " had ").replace("its use is", "its use was"));
}

/** The notice of a deletion, with what it cost at that moment. */
export const deleted = (name, warnings) => [t("{0} deleted.", name), ...warnings.map(cost)].join(" ");

/** Says something for a moment. */
export function tell(text, link) {
  document.querySelector(".told")?.remove();
  clearTimeout(vanish);
  const told = h("div", { class: "told", role: "status" }, text, link && h("a", { href: link.href }, link.text));
  document.body.append(told);
  vanish = setTimeout(() => told.remove(), 8000);
}
