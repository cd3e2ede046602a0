// Draws the rate, the latency, the hit rate and the memory of a store over the last minutes.
//
// A chart has a title, a value with a remark, a formatter for its scale, and some series. A series has a value for each
// sample time, a colour, and a style from the style sheet. A view says which nodes, times and requests are shown.

/** Returns the series of a figure. It is grey by default, because the colours stand for nodes. */
const seriesOf = (view, figure, style, paint = "var(--soft)") =>
  ({ values: view.figures.map(figures => figures[figure]), style, paint });

function rateChart(view) {
  // Each node's area includes the nodes before it, which are drawn over it. The areas then look stacked.
  let below = view.figures.map(({ rate }) => rate === undefined ? undefined : 0);
  const series = view.names.map(name => {
    below = below.map((rate, i) => rate + (figuresAt([name], view.times[i], view.requests).rate ?? 0));
    return { values: below, style: "area", paint: colour(name) };
  });
  const isRedis = view.requests === "commands", { rate, failed } = view.shown;
  return {
    title: isRedis ? "Commands per second" : "Calls per second", value: amount(rate), format: amount,
    remark: isRedis ? `${amount(failed)} failed` : "reads and writes", series: series.reverse(),
  };
}

const latencyChart = view => ({
  title: "Latency, p99", value: slowest(view.shown.p99), format: latency, least: 0.001,
  remark: view.shown.rate ? `┄ mean ${latency(view.shown.mean)}` : `no ${view.requests}`,
  series: [["p99", "area faint"], ["p99", "line"], ["mean", "line dashed"]].map(how => seriesOf(view, ...how)),
});

/** Formats a percentile. The histogram does not tell how far beyond its highest bound a duration lies. */
const slowest = seconds => (seconds >= status.history.bounds.at(-1) ? "≥ " : "") + latency(seconds);

const hitChart = view => ({
  title: "Hit rate", value: percent(view.shown.hitRate), format: share => `${share * 100} %`,
  remark: view.shown.reads ? `of ${amount(view.shown.reads)} reads/s` : "no reads",
  series: [seriesOf(view, "hitRate", "area faint"), seriesOf(view, "hitRate", "line")],
});

const failureChart = view => ({
  title: "Failed calls per second", value: amount(view.shown.failed), format: amount,
  remark: view.shown.rate ? `${percent(view.shown.failed / view.shown.rate)} of the calls` : "no calls",
  series: [seriesOf(view, "failed", "line", "var(--bad)")],
});

/** Each node has its own limit, so the value is not a sum. It belongs to the node that is nearest to its limit. */
function memoryChart({ names, times, index }) {
  const series = names.map(name => ({
    values: times.map(time => samples.get(name).get(time)?.memory), style: "line", paint: colour(name),
    limit: samples.get(name).get(times[index])?.limit,
  }));
  const fullness = ({ values, limit }) => (values[index] ?? -1) / (limit ?? Number.MAX_SAFE_INTEGER);
  const [fullest] = [...series].sort((one, other) => fullness(other) - fullness(one));
  const used = fullest?.values[index], limit = fullest?.limit;
  const remark = limit ? `${percent(used / limit)} of ${size(limit)}` : "no limit";
  return {
    title: names.length > 1 ? "Memory, fullest node" : "Memory", value: size(used), format: size, series,
    remark: used === undefined ? "–" : remark, least: 1024, roundUp: bytes => 2 ** Math.ceil(Math.log2(bytes)),
  };
}

function roundNumberAbove(number) {
  const unit = 10 ** Math.floor(Math.log10(number));
  return unit * [1, 2, 3, 4, 6, 8, 10].find(step => step * unit >= number);
}

/** Returns the path of a series. It has a gap wherever a value is not known. */
function seriesPath({ values, style, paint }, top) {
  const isArea = style.startsWith("area");
  const steps = values.map((value, x) => {
    if (!Number.isFinite(value)) return "";
    // The half steps at both ends make a single sample visible.
    const y = (100 - value / top * 100).toFixed(1);
    const start = isArea ? `M${x},100 V${y}` : `M${x},${y}`, end = isArea ? "h.5 V100 Z" : "h.5";
    const [hasPrevious, hasNext] = [values[x - 1], values[x + 1]].map(Number.isFinite);
    return `${hasPrevious ? "" : start} L${x + 0.5},${y} ${hasNext ? "" : end}`;
  });
  return make("path", { d: steps.join(""), class: style, color: paint });
}

function drawChart({ title, value, remark, format, series, least = 1, roundUp = roundNumberAbove }, { times, index }) {
  const most = Math.max(0, ...series.map(({ values }) => Math.max(...values.filter(Number.isFinite))));
  const top = roundUp(Math.max(most, least)), width = times.length;
  const box = { viewBox: `0 0 ${width} 100`, preserveAspectRatio: "none" };
  const plot = make("svg", { class: "plot", role: "img", "aria-label": `Chart with a peak of ${format(most)}`, ...box },
    make("path", { class: "grid", d: [0, 50, 100].map(y => `M0,${y} H${width}`).join(" ") }),
    ...series.map(one => seriesPath(one, top)),
    make("path", { class: "cursor", d: pointed === null ? "" : `M${index + 0.5},0 V100` }));
  const ends = [`${duration(status.history.span)} ago`, "now"].map(text => make("span", {}, text));
  return make("figure", {}, make("figcaption", {}, title),
    make("p", { class: "value" }, make("b", {}, value), " ", make("small", {}, remark)),
    make("div", { class: "scale top" }, format(top)), plot, make("div", { class: "scale" }, ...ends));
}

function drawCharts() {
  byId("traffic").hidden = !status.history;
  if (!status.history) return;
  const all = [...samples.keys()].sort((one, other) => numberOf(one) - numberOf(other));
  if (!samples.has(charted)) charted = "";
  const names = charted ? [charted] : all, times = sampleTimes(), requests = shownRequests();
  const index = Math.min(Math.floor((pointed ?? 1) * times.length), times.length - 1);
  const figures = times.map(time => figuresAt(names, time, requests));
  const view = { names, times, requests, index, figures, shown: figures[index] };
  const charts = [rateChart, latencyChart, requests === "commands" ? hitChart : failureChart, memoryChart];
  show(byId("charts"), ...charts.map(chart => drawChart(chart(view), view)));

  offerNodes("charted", "All nodes", all, charted);
  Object.assign(byId("requests"), { value: requests, hidden: !hasRedis() });
  const counted = Object.keys(status.history.nodes).length;
  const members = new Set([...known, ...status.nodes.flatMap(node => node.out_of_reach)]).size;
  const cluster = counted < members ? `${counted} of ${members} nodes` : "the whole cluster";
  say("traffic-title", `${requests === "commands" ? "Redis" : "Thrift"} traffic of ${charted || cluster}`);
  const interval = duration(status.history.interval);
  say("moment", pointed === null ? `Numbers for the last ${interval}` : `Numbers at ${clockOf(times[index])}`);
  const forwarded = "A call can carry many keys. A write that a node forwards to the primary counts there too.";
  say("traffic-notes", [...charted ? [] : gapsInHistory(), ...requests === "calls" ? [forwarded] : []].join(" "));
}
