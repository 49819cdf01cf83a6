// @ts-check
// Draws stat and time series panels. It supports only the Grafana options that grafana.json uses.

/**
 * @typedef {object} Defaults
 * @property {string} unit
 * @property {number} [decimals]
 * @property {string} [noValue]
 * @property {{steps: {color: string, value: number | null}[]}} thresholds Only in stat panels.
 * @property {{options: Record<string, {text: string, color: string}>}[]} [mappings]
 * @property {{drawStyle?: string, scaleDistribution?: {type: string}}} custom Only in time series panels.
 */
/**
 * @typedef {object} Panel
 * @property {"row" | "stat" | "timeseries"} type
 * @property {string} title
 * @property {string} description
 * @property {{x: number, y: number, w: number, h: number}} gridPos
 * @property {Panel[]} panels Only in rows.
 * @property {{expr: string, legendFormat: string, instant?: boolean}[]} targets
 * @property {{defaults: Defaults, overrides: Override[]}} fieldConfig
 * @property {{colorMode?: string, textMode?: string, legend?: {calcs?: string[]}}} options
 */
/** @typedef {{matcher: {options: string}, properties: {value: {fixedColor: string}}[]}} Override */
/** @typedef {{name: string, points: Map<number, number>}} Series Values by Unix time. */
/** @typedef {{start: number, end: number, step: number}} Period In seconds. */

/** For series without a fixed color. It has no red or green, which would suggest a meaning. */
const PALETTE = ["#3274d9", "#19a3a3", "#8f3bb8", "#c99700", "#0a437c", "#ba43a9", "#8e8e9e", "#8ab8ff"];
const MARGIN = { left: 52, right: 8, top: 12, bottom: 18 };

/**
 * Creates an HTML element. Strings become text nodes, so labels and annotations are never parsed as markup.
 * @param {string} tag
 * @param {string} className
 * @param {(Node | string)[]} children
 */
export function element(tag, className, ...children) {
  const created = document.createElement(tag);
  if (className) created.className = className;
  created.append(...children);
  return created;
}

/**
 * Creates an SVG element.
 * @param {string} tag
 * @param {Record<string, string | number>} attributes
 */
function shape(tag, attributes, text = "") {
  const created = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) created.setAttribute(name, String(value));
  created.textContent = text;
  return created;
}

/**
 * @param {number} value
 * @param {Defaults} defaults
 */
function format(value, { unit, decimals }) {
  /** @type {Record<string, [number, string][]>} */
  const scales = {
    percentunit: [[0.01, "%"]],
    ops: [[1, "/s"]],
    s: [[3600, " h"], [60, " min"], [1, " s"], [1e-3, " ms"]],
    bytes: [[1024, " KiB"], [1, " B"]],
  };
  const choices = scales[unit] ?? [[1, ""]];
  const [size, suffix] = choices.find(([size]) => (value || 1) >= size) ?? choices[choices.length - 1];
  return (decimals === undefined ? Number((value / size).toPrecision(3)) : (value / size).toFixed(decimals)) + suffix;
}

/**
 * Appends a stat's values to `box`, one for each series.
 * @param {HTMLElement} box
 * @param {Panel} panel
 * @param {Series[]} series
 */
export function stat(box, panel, series) {
  if (series.length === 0) statValue(box, panel);
  for (const one of series) statValue(box, panel, one);
}

/**
 * Appends the last value of `series` to `box`. As in Grafana, a missing value has the color of the base threshold.
 * @param {HTMLElement} box
 * @param {Panel} panel
 * @param {Series} [series]
 */
function statValue(box, { fieldConfig: { defaults }, options }, series) {
  const value = [...series?.points.values() ?? []].at(-1);
  const reached = defaults.thresholds.steps.filter(step => step.value === null || (value ?? -Infinity) >= step.value);
  const { text, color } = defaults.mappings?.[0].options[String(value)] ?? {
    text: value === undefined ? defaults.noValue ?? "No data" : format(value, defaults),
    color: reached[reached.length - 1].color,
  };
  const shown = element("div", "stat", text);
  if (series && options.textMode === "value_and_name") shown.prepend(element("small", "", series.name));
  if (options.colorMode === "background") {
    box.className = "answer";
    Object.assign(box.style, { background: color, color: "white" });
  } else if (color !== "text") {
    shown.style.color = color;
  }
  box.append(shown);
}

/**
 * Returns the marks of an axis that covers `values`, and a function for a value's position from 0 to 1.
 * @param {number[]} values
 * @param {Defaults} defaults
 * @returns {{marks: number[], position: (value: number) => number}}
 */
function axis(values, { custom, decimals }) {
  const positive = values.filter(value => value > 0), highest = Math.max(0, ...positive) || 1;
  if (custom.scaleDistribution?.type === "log") {
    const low = Math.floor(Math.log10(Math.min(highest, ...positive)));
    const decades = Math.max(1, Math.ceil(Math.log10(highest)) - low);
    const marks = Array.from({ length: decades + 1 }, (_, n) => 10 ** (low + n));
    return { marks, position: value => Math.max(0, Math.log10(value) - low) / decades };
  }
  const least = Math.max(highest / 5, decimals === 0 ? 1 : 0), power = 10 ** Math.floor(Math.log10(least));
  const step = power * ([1, 2, 5].find(n => n * power >= least) ?? 10), steps = Math.ceil(highest / step);
  return { marks: Array.from({ length: steps + 1 }, (_, n) => n * step), position: value => value / (steps * step) };
}

/**
 * Draws lines or stacked bars. A missing point leaves a gap.
 * @param {(Series & {color: string})[]} series
 * @param {Defaults} defaults
 * @param {Period} period
 * @param {DOMRect} size
 */
function plot(series, defaults, { start, end, step }, { width, height }) {
  const isStacked = defaults.custom.drawStyle === "bars";
  /** @type {Map<number, number>} */
  const totals = new Map();
  const spans = series.map(({ points }) => [...points].map(([at, value]) => {
    const low = isStacked ? totals.get(at) ?? 0 : 0;
    totals.set(at, low + value);
    return { at, low, high: low + value };
  }));
  const { marks, position } = axis(spans.flat().map(span => span.high), defaults);
  const { left, right, top, bottom } = MARGIN;
  /** @param {number} at */
  const x = at => Math.round(left + (at - start + step) / (end - start + step) * (width - left - right));
  /** @param {number} value */
  const y = value => Math.round(top + (1 - position(value)) * (height - top - bottom));
  const svg = shape("svg", { width, height });
  for (const mark of marks) {
    svg.append(shape("path", { d: `M${left} ${y(mark) + 0.5}H${width - right}`, stroke: "#e7e7e7" }));
    svg.append(shape("text", { x: left - 6, y: y(mark) + 4, "text-anchor": "end" }, format(mark, defaults)));
  }
  for (const at of [0.15, 0.5, 0.85].map(share => start + share * (end - start))) {
    const time = new Date(at * 1000).toTimeString().slice(0, 8);
    svg.append(shape("text", { x: x(at), y: height - 3, "text-anchor": "middle" }, time));
  }
  series.forEach(({ points, color }, index) => {
    const d = spans[index].map(({ at, low, high }) => isStacked ?
      `M${x(at - step)} ${y(low)}V${y(high)}H${x(at)}V${y(low)}Z` :
      `${points.has(at - step) ? "L" : "M"}${x(at)} ${y(high)}h0`).join("");
    const line = { fill: "none", stroke: color, "stroke-width": 2, "stroke-linecap": "round", "stroke-linejoin": "round" };
    svg.append(shape("path", { d, ...isStacked ? { fill: color } : line }));
  });
  return svg;
}

/**
 * Appends a graph and its legend to `box`.
 * @param {HTMLElement} box
 * @param {Panel} panel
 * @param {Series[]} series
 * @param {Period} period
 */
export function graph(box, { fieldConfig: { defaults, overrides }, options }, series, period) {
  if (series.length === 0) return box.append(element("div", "stat", "No data"));
  const colored = series.map((one, index) => {
    const fixed = overrides.find(({ matcher }) => matcher.options === one.name)?.properties[0].value.fixedColor;
    return { ...one, color: fixed ?? PALETTE[index % PALETTE.length] };
  });
  const entries = colored.map(({ name, points, color }) => {
    const swatch = element("i", ""), last = options.legend?.calcs ? points.get(period.end) : undefined;
    swatch.style.background = color;
    return element("span", "", swatch, name, last === undefined ? "" : element("b", "", ` ${format(last, defaults)}`));
  });
  const area = element("div", "plot");
  box.append(area, element("div", "legend", ...entries));
  area.append(plot(colored, defaults, period, area.getBoundingClientRect()));
}
