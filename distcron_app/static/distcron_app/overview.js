// Draws the last-hour charts from their data table, which is also the fallback without JavaScript.

const numberFormat = new Intl.NumberFormat(document.documentElement.lang, { maximumFractionDigits: 1 });
const format = (number) => (number === null ? "" : numberFormat.format(number));
const compactFormat = new Intl.NumberFormat(document.documentElement.lang, {
  notation: "compact",
  maximumSignificantDigits: 3,
});
const AXIS_CHARACTER_WIDTH = 7.5;
const QUALIFIER = /^\D*/; // the "at least" before a capped delay
const color = (name) => getComputedStyle(document.body).getPropertyValue(`--dc-${name}`);
const lines = (name, style) => ({ stroke: color(name), points: { show: false }, ...style });
const bars = (name) =>
  lines(name, { fill: color(name), width: 0, paths: uPlot.paths.bars({ size: [0.8, 14] }) });
const SERIES_STYLES = {
  ended: () => bars("ran"),
  failed: () => bars("bad"),
  skipped: () => lines("warn", { width: 0, points: { show: true, size: 6, fill: color("card") } }),
  p50: () => lines("busy", { width: 2, points: { show: true, size: 4 } }),
  p99: () => lines("warn", { width: 1.5, dash: [5, 4], points: { show: true, size: 4 } }),
};
let charts = [];

function read(table) {
  const rows = [...table.tBodies[0].rows];
  const columns = { at: rows.map((row) => Number(row.dataset.at)) };
  for (const { cellIndex, dataset, textContent } of table.tHead.rows[0].cells) {
    const texts = rows.map((row) => row.cells[cellIndex].textContent.trim());
    columns[dataset.series] = { label: dataset.legend ?? textContent, texts };
  }
  return columns;
}

// Marks a deployment. If the label is cut off, the table has it in full.
function mark(chart, at, text) {
  const line = document.createElement("span");
  const x = chart.valToPos(at, "x");
  line.className = `dc-plot-mark${x > chart.over.clientWidth / 2 ? " dc-plot-mark--right" : ""}`;
  line.textContent = text;
  line.style.left = `${x}px`;
  chart.over.append(line);
}

// Returns the size and formatter of the largest unit in which the number is at least 2.
function unitFor(units, number) {
  const [size, text] = units.find(([each]) => number >= 2 * each) ?? units.at(-1);
  return [size, (count) => text.replace("%s", format(count))];
}

// Returns the unit size, and formatters for the axis and legend.
function scaleOf(element, highest) {
  if (!element.dataset.dcUnits) return { size: 1, tick: compactFormat.format, exact: format };
  const units = JSON.parse(element.dataset.dcUnits);
  const [size, tick] = unitFor(units, highest);
  const exact = (count) => {
    const [ownSize, write] = unitFor(units, count * size);
    return write((count * size) / ownSize);
  };
  return { size, tick, exact };
}

function draw(element, { at, time, release, ...columns }) {
  const names = element.dataset.dcPlot.split(" ");
  const timeOf = (_chart, timestamp) => time.texts[at.indexOf(timestamp)] ?? "";
  const numbers = names.map((name) => columns[name].texts.map((text) => Number(text.replace(QUALIFIER, ""))));
  const { size, tick, exact } = scaleOf(element, Math.max(...numbers.flat()));
  const value = (_chart, number, series, row) =>
    number === null ? "" : columns[names[series - 1]].texts[row].match(QUALIFIER)[0] + exact(numbers[series - 1][row] / size);
  const series = names.map((name) => ({ label: columns[name].label, value, ...SERIES_STYLES[name]() }));
  // Stack the successes on the failures, which are drawn in front.
  const base = (index, row) => (names[index] === "ended" ? numbers[names.indexOf("failed")][row] : 0);
  const values = numbers.map((column, index) => column.map((number, row) => (base(index, row) + number) / size || null));
  const axis = { stroke: color("soft"), ticks: { show: false } };
  const options = {
    width: element.clientWidth,
    height: 160,
    cursor: { y: false, drag: { x: false } },
    hooks: { ready: [(chart) => release?.texts.forEach((text, row) => text && mark(chart, at[row], text))] },
    scales: {
      x: { range: (_chart, low, high) => [low - 30, high + 30] }, // a bar is as wide as its minute
      y: { range: (_chart, _low, high) => [0, Math.max(1, high * 1.08)] },
    },
    axes: [
      { ...axis, size: 28, values: (chart, all) => all.map((each) => timeOf(chart, each)), grid: { show: false } },
      {
        ...axis,
        size: (_chart, labels) => 12 + AXIS_CHARACTER_WIDTH * Math.max(2, ...(labels ?? []).map((text) => text.length)),
        values: (_chart, all) => all.map((number) => tick(number)),
        grid: { stroke: color("line"), width: 1 },
      },
    ],
    series: [{ label: time.label, value: timeOf }, ...series],
  };
  element.replaceChildren();
  return new uPlot(options, [at, ...values], element);
}

function drawAll() {
  charts.forEach((chart) => chart.destroy());
  const table = document.querySelector("[data-dc-hour] table");
  charts = [...document.querySelectorAll("[data-dc-plot]")].map((element) => draw(element, read(table)));
}

drawAll();
document.addEventListener("dc:replaced", drawAll);
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", drawAll);
let width = innerWidth;
addEventListener("resize", () => {
  if (innerWidth !== width) drawAll();
  width = innerWidth;
});
