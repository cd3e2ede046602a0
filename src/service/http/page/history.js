// Collects the samples that the nodes of a store take (store/traffic.rs), and computes figures from them.

/** A sample is shown only after this many milliseconds, so that every node has had the time to take it. */
const SAMPLE_DELAY = 500;

/** The samples by node and time. A node's samples end with its process, so the page keeps what it has seen. */
const samples = new Map();

/** Returns the cluster times of the samples that the charts show, oldest first. */
function sampleTimes() {
  const { now, interval, span } = status.history, count = span / interval;
  const last = Math.floor((now - SAMPLE_DELAY) / interval) * interval;
  return Array.from({ length: count }, (_, i) => last - (count - 1 - i) * interval);
}

/** Adds the samples of the latest status, and forgets the samples that have left the charts. */
function takeSamples() {
  const { now, span, nodes } = status.history, [first] = sampleTimes();
  for (const [name, node] of Object.entries(nodes)) {
    if (!samples.has(name)) samples.set(name, new Map());
    for (const sample of node.samples) samples.get(name).set(sample.at, { ...sample, limit: node.memory_limit });
  }
  for (const [name, byTime] of samples) {
    for (const time of byTime.keys()) if (time < first || time > now + span) byTime.delete(time);
    if (!byTime.size && !nodes[name]) samples.delete(name);
  }
}

const hasRedis = () => status.nodes.some(node => node.redis);

/** Returns the requests to show, which are Redis "commands" or Thrift "calls". By default, they are the ones in use. */
function shownRequests() {
  if (!hasRedis()) return "calls";
  const all = [...samples.values()].flatMap(byTime => [...byTime.values()]);
  const hasAny = requests => all.some(sample => sample[requests].by_duration.length);
  return chosen ?? (hasAny("calls") && !hasAny("commands") ? "calls" : "commands");
}

/** Estimates the seconds within which 99 % of the requests were answered. As in Prometheus, the durations are taken to
 *  be evenly spread within a bucket, and the result is never above the highest bound. */
function percentile99(buckets) {
  const { bounds } = status.history;
  let rank = 0.99 * sum(buckets);
  for (const [i, upper] of bounds.entries()) {
    const lower = bounds[i - 1] ?? 0;
    if (rank <= buckets[i]) return lower + (upper - lower) * rank / buckets[i];
    rank -= buckets[i];
  }
  return bounds.at(-1);
}

/** Returns the figures of these nodes together at one time. A figure that is not known is undefined. */
function figuresAt(names, time, requests) {
  const found = names.flatMap(name => samples.get(name)?.get(time) ?? []);
  if (!found.length) return {};
  const total = of => sum(found.map(of));
  const perSecond = of => total(sample => of(sample) * 1000 / Math.max(sample.millis, 1));
  const buckets = [...status.history.bounds, Infinity]
    .map((_, i) => total(sample => sample[requests].by_duration[i] ?? 0));
  const count = sum(buckets), reads = perSecond(sample => sample.hits + sample.misses);
  return {
    rate: perSecond(sample => sum(sample[requests].by_duration)),
    failed: perSecond(sample => sample[requests].failed),
    p99: count ? percentile99(buckets) : undefined,
    mean: count ? total(sample => sample[requests].nanos) / count / 1e9 : undefined,
    reads,
    hitRate: reads && requests === "commands" ? perSecond(sample => sample.hits) / reads : undefined,
    memory: total(sample => sample.memory),
  };
}

const clockOf = time => clock(time + status.history.date - status.history.now);

/** Returns sentences about the nodes whose traffic the charts do not show, or show only in part. */
function gapsInHistory() {
  const absent = status.nodes.filter(node => !status.history.nodes[node.location]);
  const names = isSilent => absent.filter(node => (node.state === "no answer") === isSilent).map(node => node.location);
  const silent = [...new Set([...names(true), ...status.down.filter(name => !status.history.nodes[name])])];
  const starts = [...samples].map(([name, byTime]) => [name, Math.min(status.history.now, ...byTime.keys())]);
  const earliest = Math.min(...starts.map(([, start]) => start));
  const late = starts.filter(([, start]) => start > earliest + 2 * status.history.interval).map(([name]) => name);
  const numbered = nodes => `${nodes.length > 1 ? "nodes" : "node"} ${list(nodes.map(numberOf))}`;
  return [
    [silent, "No current figures", "no answer"],
    [names(false), "No figures", "neither --redis nor --http"],
    [late, "No earlier figures", "started recently"],
  ].filter(([nodes]) => nodes.length).map(([nodes, what, why]) => `${what} from ${numbered(nodes)} (${why}).`);
}
