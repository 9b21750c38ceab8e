// @ts-check
// The dialogs that resend and dismiss dead letters.

import { h } from "../dom.js";
import { form, tell } from "../form.js";
import { t } from "../language.js";
import { missing, to } from "../parts.js";
import { ask, order } from "../server.js";
import { count, several } from "../text.js";

/**
 * @typedef {import("../parts.js").Route} Route
 * @typedef {import("./lines.js").Line} Line
 * @typedef {Record<string, number[]>} Offsets By broker name, in the order of the queue ids.
 * @typedef {{open: number, before: Offsets, late: import("../parts.js").Late}} OpenCount
 * @typedef {{sent: number, already_sent: number, refused: number, open: number, warning: string | null, down: string[], next?: object | null}} Done
 */

/** @param {string} group */
const groupLink = (group) => ({ href: to("group", group), text: t("View group") });

/**
 * Counts the open dead letters, and then opens a dialog that says their number.
 * @param {string} group
 * @param {Offsets | undefined} before
 * @param {(counted: OpenCount) => void} open
 */
async function withCount(group, before, open) {
  const page = location.hash;
  try {
    const counted = await ask("open-dead-letters", { group, before: before && JSON.stringify(before) });
    // The reader may have pressed the button twice, or have left the page.
    if (!document.querySelector("dialog") && location.hash === page) open(counted);
  } catch (error) {
    tell(/** @type {Error} */ (error).message);
  }
}

/**
 * @param {Route} route
 * @param {string} group
 * @param {Line} row
 */
export function resendOne(route, group, row) {
  let again = false;
  form({
    title: t("Resend message"), text: t("The message is redelivered to {0} only. It is closed once all older dead letters of its broker are.", group), label: t("Send"),
    run: async () => {
      const { warning, already_sent: before } = await order("dead-letters/send-again", { group, place: row.place, again });
      again = before > 0;
      if (again) throw new Error(t("This message was resent before, so nothing was sent. Press Send again to deliver it once more."));
      tell(t("Message resent to {0}. {1} ", group, warning ?? ""), groupLink(group));
      route.refresh();
    },
  });
}

/** @returns {Done} */
const nothing = () => ({ sent: 0, already_sent: 0, refused: 0, open: 0, warning: null, down: [] });

/** @type {(total: Done, done: Done) => Done} */
const sum = (total, done) => ({
  sent: total.sent + done.sent,
  already_sent: total.already_sent + done.already_sent,
  refused: total.refused + done.refused,
  open: total.open + done.open,
  warning: done.warning ?? total.warning,
  down: [...new Set([...total.down, ...done.down])],
  next: done.next,
});

/**
 * What a resend has left undone.
 * @param {Done} total
 */
const shortfall = ({ sent, refused, open, warning, down }) => [
  refused ? t("{0} resent, {1} refused: {2}.", several(sent, "message"), count(refused), warning) : t("{0} resent.", several(sent, "message")),
  down.length && t("None were resent from a broker that is down: {0}.", down.join(", ")),
  !refused && warning,
  open && t("Still open: {0}. Remove the cause or dismiss the oldest one, and then resend again.", count(open)),
].filter(Boolean).join(" ");

/**
 * The dialog of a resend that takes several requests. It shows the progress, and sends no further request once it is closed.
 * @param {Route} route
 * @param {string} group
 * @param {{title: string, label: string, expected: number, late?: import("../parts.js").Late}} dialog
 * @param {(next: any) => Promise<Done>} step Makes the request that continues at `next`, which the one before it has returned.
 */
function resendInSteps(route, group, { title, label, expected, late }, step) {
  const progress = h("span", { class: "working", role: "status" });
  // A second press after an error continues after what was sent.
  let total = nothing();
  const showProgress = () => {
    const done = Math.min(total.sent + total.already_sent + total.refused, expected);
    progress.replaceChildren(h("progress", { max: expected, value: done }), t("{0} of {1}", count(done), count(expected)));
  };
  form({
    title, label, danger: true,
    text: [t("This redelivers {0} to {1} only.", several(expected, "dead letter"), group), missing(late), progress],
    run: async (_, __, isCancelled) => {
      showProgress();
      try {
        do {
          total = sum(total, await step(total.next));
          showProgress();
        } while (total.next && !isCancelled());
      } catch (error) {
        throw total.sent ? new Error(`${t("{0} resent.", several(total.sent, "message"))} ${/** @type {Error} */ (error).message}`) : error;
      } finally {
        route.refresh();
      }
      const ended = total;
      total = nothing();
      progress.replaceChildren();
      if (ended.next) return tell(t("Cancelled. {0} resent; any others stay open. ", several(ended.sent, "message")), groupLink(group));
      if (ended.open || ended.down.length) throw new Error(shortfall(ended));
      const before = ended.already_sent ? t("{0} had been resent before. ", count(ended.already_sent)) : "";
      tell(t("{0} resent. {1} ", several(ended.sent, "message"), before), groupLink(group));
    },
  });
}

/**
 * @param {Route} route
 * @param {string} group
 */
export const resendAll = (route, group) => withCount(group, undefined, ({ open, before, late }) => resendInSteps(route, group,
  { title: t("Resend all"), label: t("Send all"), expected: open, late },
  (next) => order("dead-letters/send-again", { group, before, next })));

/**
 * @param {Route} route
 * @param {string} group
 * @param {Line[]} rows The oldest first, so that each can close.
 */
export const resendSelected = (route, group, rows) => resendInSteps(route, group,
  { title: t("Resend selected"), label: t("Send"), expected: rows.length },
  async (next) => {
    const at = next?.at ?? 0;
    /** @type {Done} */
    const done = await order("dead-letters/send-again", { group, place: rows[at].place }).catch((/** @type {import("../server.js").Refused} */ error) => {
      // One message that would not arrive must not keep the others from the group.
      if (!error.message.startsWith("cannot redeliver")) throw error;
      return { ...nothing(), refused: 1, open: 1, warning: error.message };
    });
    return { ...done, next: at + 1 < rows.length ? { at: at + 1 } : null };
  });

/**
 * @param {Route} route
 * @param {string} group
 * @param {Offsets} bounds The dead letters before these offsets are closed.
 * @param {string} which Those dead letters, in words.
 * @param {import("../parts.js").Late} [left] The broker names whose dead letters the page could not list.
 */
export const dismiss = (route, group, bounds, which, left = {}) => withCount(group, bounds, ({ open, before, late }) => {
  const missed = Object.keys({ ...left, ...late }).filter((broker) => !left[broker] && !(broker in before));
  form({
    title: t("Dismiss dead letters"), label: t("Close without resending"), danger: true,
    text: [t("This closes {0}: {1}. {2} does not get them.", several(open, "dead letter"), which, group), missing(Object.fromEntries(missed.map((broker) => [broker, 0])))],
    run: async () => {
      const closed = await order("dead-letters/dismiss", { group, before }).finally(() => { route.refresh(); });
      tell(t("{0} dismissed.", several(closed, "dead letter")));
      if (missed.length) throw new Error(t("None were dismissed on {0}.", missed.join(", ")));
    },
  });
});
