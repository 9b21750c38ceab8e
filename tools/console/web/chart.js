// Charts as SVG: two figures over time, and small ones for tables.
//
// The drawing is stretched to its place; texts lie beside it in HTML, so that they are never distorted.

import { h, redraw, svg } from "./dom.js";
import { t } from "./language.js";
import { choice } from "./parts.js";
import { now } from "./server.js";
import { brief, clock, moment, rate } from "./text.js";

const WIDE = 1000;
const HIGH = 100;
const RANGES_MS = { recent: 15 * 60000, day: 24 * 3600000 };

/** The next round number: 1, 2 or 5 with zeros. */
function round(number) {
  const power = 10 ** Math.floor(Math.log10(Math.max(number, 1)));
  return [1, 2, 5, 10].map((step) => step * power).find((step) => step >= number);
}

const line = (spots) => spots.map(([x, y], at) => `${at ? "L" : "M"}${x.toFixed(1)} ${y.toFixed(1)}`).join("");

/** The runs of points in which a figure is known. */
function stretches(points, figure) {
  const all = [[]];
  for (const point of points) {
    if (point[figure] === null) all.push([]);
    else all.at(-1).push(point);
  }
  return all.filter((stretch) => stretch.length > 0);
}

/** The label of a mark that stands at `percent` of the width. It takes the wider side, and leaves room for the axis's numbers. */
function flag(text, percent, row) {
  const isLeft = percent > 50;
  const left = `max(${percent}%, 40px)`;
  const style = { left, top: `${2 + row * 16}px`, "max-width": isLeft ? `calc(${left} - 40px)` : `calc(100% - ${left})` };
  return h("span", { class: isLeft ? "flag is-left" : "flag", style, title: text }, text);
}

/**
 * `points` are `[time, first, second]`, with `null` for an unknown number; `names` name the two lines; `marks` are `{at, text}`, drawn as upright lines.
 * `spanMs` is the least time that the chart shows. The figures share the axis, so they must have one unit; a figure without a name is left out.
 * @param {{points: number[][], names: string[], marks?: {at: number, text: string}[], spanMs?: number, show?: (value: number) => string}} chart
 */
export function chart({ points, names, marks = [], spanMs = 2 * 60000, show = (value) => (Number.isInteger(value) ? brief(value) : rate(value)) }) {
  const last = points.at(-1)?.[0] ?? now();
  const first = Math.min(points[0]?.[0] ?? last, last - spanMs);
  const top = round(Math.max(...points.flatMap((point) => [names[0] ? point[1] : 0, names[1] ? point[2] : 0]), 4));
  const x = (time) => ((time - first) / (last - first)) * WIDE;
  const spots = (figure) => stretches(points, figure).map((stretch) => stretch.map((point) => [x(point[0]), HIGH - (point[figure] / top) * HIGH]));
  const area = names[0] && spots(1).map((stretch) => `${line([...stretch, [stretch.at(-1)[0], HIGH], [stretch[0][0], HIGH]])}Z`).join("");
  const seen = marks.filter((mark) => mark.at >= first && mark.at <= last);

  const at = (event) => {
    if (!points.length) return;
    const place = event.currentTarget.getBoundingClientRect();
    const time = first + ((event.clientX - place.left) / place.width) * (last - first);
    const near = points.reduce((best, point) => (Math.abs(point[0] - time) < Math.abs(best[0] - time) ? point : best), points[0]);
    if (!near) return;
    const pointer = event.currentTarget.querySelector(".pointer");
    const texts = names.map((name, figure) => name && `${name} ${show(near[figure + 1])}`).filter(Boolean);
    pointer.style.left = `${(x(near[0]) / WIDE) * 100}%`;
    pointer.classList.toggle("is-left", x(near[0]) > WIDE / 2);
    pointer.replaceChildren(h("span", {}, `${clock(near[0])}  ${texts.join("  ")}`));
  };
  const leave = (event) => event.currentTarget.querySelector(".pointer").replaceChildren();

  return h("figure", { class: "chart" },
    h("figcaption", {}, names.map((name, figure) => name && h("span", { class: `key-${figure + 1}` },
      h("b", {}, show(points.at(-1)?.[figure + 1])), ` ${name}`))),
    h("div", { class: "plot", onpointermove: at, onpointerleave: leave },
      svg("svg", { viewBox: `0 0 ${WIDE} ${HIGH}`, preserveAspectRatio: "none", role: "img", "aria-label": names.filter(Boolean).join(", ") },
        [0, 0.5, 1].map((part) => svg("path", { class: "grid", d: `M0 ${part * HIGH}H${WIDE}` })),
        area && svg("path", { class: "area", d: area }),
        names[0] && svg("path", { class: "line-1", d: spots(1).map(line).join("") }),
        names[1] && svg("path", { class: "line-2", d: spots(2).map(line).join("") }),
        seen.map((mark) => svg("path", { class: "mark", d: `M${x(mark.at).toFixed(1)} 0V${HIGH}` }, svg("title", {}, mark.text)))),
      h("span", { class: "tick", style: { top: "0" } }, show(top)),
      h("span", { class: "tick", style: { top: "50%" } }, show(top / 2)),
      seen.slice(-3).map((mark, row) => flag(mark.text, x(mark.at) / 10, row)),
      h("div", { class: "pointer", "data-keep": "" })),
    h("div", { class: "times" }, [0, 1, 2, 3].map((part) => h("span", {}, clock(first + ((last - first) * part) / 3, last - first < 600000)))));
}

/** The reader's choice between the `recent` points and those of the `day` in a page's data. */
export function ranges(route) {
  let range = "recent";
  const choose = (value) => {
    range = value;
    redraw();
  };
  return {
    of: (data) => ({ points: data[range], spanMs: range === "day" ? 3600000 : 120000 }),
    choice: () => h("div", { class: "tools" }, choice(range, [["recent", t("Last 15 minutes")], ["day", t("Last 24 hours")]], t("Time range"), choose),
      route.started > now() - RANGES_MS[range] && h("small", {}, t("Recorded since the console started at {0}.", moment(route.started)))),
  };
}

/** One figure over time, as small as a word. */
export function sketch(points) {
  if (points.length < 2) return h("span", { class: "sketch" });
  const [first, last] = [points[0][0], points.at(-1)[0]];
  const top = Math.max(...points.map((point) => point[1]), 1);
  const spots = (stretch) => stretch.map((point) => [((point[0] - first) / Math.max(last - first, 1)) * 100, 19 - (point[1] / top) * 18]);
  return svg("svg", { class: "sketch", viewBox: "0 0 100 20", preserveAspectRatio: "none", "aria-hidden": "true" },
    svg("path", { d: stretches(points, 1).map(spots).map(line).join("") }));
}
