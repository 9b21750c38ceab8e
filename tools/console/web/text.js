// Numbers and times as people read them.

import { counted, t } from "./language.js";

const whole = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en-US", { notation: "compact", maximumFractionDigits: 1 });

/** `1,234,567` */
export const count = (number) => (number === null || number === undefined ? "–" : whole.format(number));

/** `1.2M`: for axes and narrow places. */
export const brief = (number) => (Math.abs(number) < 10000 ? whole.format(number) : short.format(number));

/** Messages a second: one decimal where it says something, and a dash for an unknown rate. */
export function rate(number) {
  if (number === null || number === undefined) return "–";
  return number > 0 && number < 10 ? number.toFixed(1) : brief(number);
}

/** `one message`, `12 messages` */
export const several = (number, one, many = `${one}s`) => counted(count(number), one) ?? `${count(number)} ${number === 1 ? one : many}`;

export function bytes(number) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  while (number >= 1024 && unit < units.length - 1) {
    number /= 1024;
    unit += 1;
  }
  return `${unit && number < 100 ? number.toFixed(1) : Math.round(number)} ${units[unit]}`;
}

/** The control characters that a browser would not show. */
export const INVISIBLE = /[\0-\x08\v\f\x0e-\x1f\x7f]/g;

/** One of them as `\x00`. Many fonts lack Unicode's pictures for them. */
export const escaped = (character) => `\\x${character.charCodeAt(0).toString(16).padStart(2, "0")}`;

const two = (number) => String(number).padStart(2, "0");

/** `21:42:07` */
export function clock(ms, seconds = true) {
  const time = new Date(ms);
  return `${two(time.getHours())}:${two(time.getMinutes())}${seconds ? `:${two(time.getSeconds())}` : ""}`;
}

const day = (time) => `${time.getFullYear()}-${two(time.getMonth() + 1)}-${two(time.getDate())}`;

const fraction = (ms) => String(new Date(ms).getMilliseconds()).padStart(3, "0");

export const isToday = (ms) => day(new Date(ms)) === day(new Date());

/** The browser's time zone at a time: `UTC`, `UTC+08:00` */
export function zone(ms) {
  const minutes = Math.round(-new Date(ms).getTimezoneOffset());
  return minutes ? `UTC${minutes > 0 ? "+" : "-"}${two(Math.floor(Math.abs(minutes) / 60))}:${two(Math.abs(minutes) % 60)}` : "UTC";
}

/** Whether a number is a time. A client may send any number as one. */
const isTime = (ms) => ms > 0 && !Number.isNaN(new Date(ms).getTime());

/** `2026-12-17 21:42:07 UTC+08:00`, without the day when it is today; a dash for no time. */
export const moment = (ms) => (isTime(ms) ? `${isToday(ms) ? "" : `${day(new Date(ms))} `}${clock(ms)} ${zone(ms)}` : "–");

/** The time of a message: `2026-12-17 21:42:07.031 UTC+08:00` */
export const instant = (ms) => (isTime(ms) ? `${day(new Date(ms))} ${clock(ms)}.${fraction(ms)} ${zone(ms)}` : "–");

/** `12 s`, `5 min`, `3 h`, `2 days` */
export function span(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  if (seconds < 90) return t("{0} s", seconds);
  if (seconds < 5400) return t("{0} min", Math.round(seconds / 60));
  if (seconds < 129600) return t("{0} h", Math.round(seconds / 3600));
  return t("{0} days", Math.round(seconds / 86400));
}

/** What a field of the browser for day and time wants. */
export const field = (ms) => `${day(new Date(ms))}T${clock(ms)}.${fraction(ms)}`;
