// Draws the verdict, the warnings, the main figures and the recent events.

function drawHeader() {
  const name = status.network ?? "of legacy nodes";
  say("network", `Cluster ${name}`);
  document.title = `${status.network ?? "Legacy cluster"} – thrifty-p2p`;
  const { members, location, version, ready } = status.here;
  const live = members.filter(member => ["alive", "suspect"].includes(member.state));
  const others = ["suspect", "down", "left"]
    .map(state => [state, members.filter(member => member.state === state && !member.fault)]);
  const words = others.filter(([, all]) => all.length)
    .map(([state, all]) => `${state}: ${list(all.map(member => member.location))}`);
  const faulty = members.filter(member => member.fault);
  words.push(...faulty.map(member => `${member.location} is out of service: ${member.fault}`));
  const agreed = [...agreement().values()].every(word => ["yes", "–"].includes(word));
  const summary = `${plural(live.length, "member")}, ${agreed ? "all agree" : "not all agree"}`;
  // Match only the state words at the start of the verdict. Scripts rely on them too, so they do not change.
  const isBad = /^(split|outdated|degraded|waiting|disk full|memory full)/.test(status.verdict)
    || (status.settled && status.failures_tolerated === 0);
  const kind = isBad ? "bad" : (status.nodes ? status.safe : agreed) ? "good" : "busy";
  const verdict = `${{ good: "✔", busy: "…", bad: "✘" }[kind]} ${status.verdict ?? summary}`;
  say("verdict", verdict, verdict.length > 100 ? `${kind} long` : kind);
  say("members", [...status.nodes ? [summary] : [], ...words, ""].join(". "));
  say("source", `As seen by ${location} (version ${version}${ready ? "" : ", not ready"}).`);
  drawWarnings();
  drawFigures();
}

/** Shows the warnings of all nodes of a store. In other clusters, only this node's TLS warnings are known. */
function drawWarnings() {
  const lines = (status.nodes ?? [status.here])
    .flatMap(node => node.tls_warnings.map(text => `⚠ ${node.location}: ${text}`))
    .concat([status.access_warnings, status.denials, status.redis_refusals, status.size_warnings]
      .flatMap(texts => texts ?? []).map(text => `⚠ ${text}`));
  const more = lines.length > 5 ? [`There are ${lines.length - 5} more warnings, which storestatus shows.`] : [];
  show(byId("warnings"), ...[...lines.slice(0, 5), ...more].map(line => make("p", {}, line)));
}

/** Says what the number of tolerated failures means for the store. */
function margin() {
  if (status.failures_tolerated) return "while serving all keys";
  return status.safe_deaths ? "one more stops the store" : "keys are at risk";
}

function drawFigures() {
  const figures = status.nodes ? [
    ["Keys", estimateMark() + whole(status.keys), `${whole(status.copies)} copies`],
    ["Failures tolerated", whole(status.failures_tolerated), margin()],
    ...hasRedis() ? [["Redis clients", whole(sum(status.nodes.map(node => node.redis?.open ?? 0))), "connected"]] : [],
  ] : [
    ["Members", whole(known.length), ""],
    ["Points on the ring", whole(ring.entries.length), ""],
    ["Largest share of the keys", percent(Math.max(...ring.shares.values())), ""],
  ];
  show(byId("figures"), ...figures.map(([title, value, more]) =>
    make("div", {}, make("dt", {}, title), make("dd", {}, value, make("small", {}, more)))));
}

function drawEvents() {
  const items = [...status.here.events].reverse().map(({ at, text }) =>
    make("li", {}, make("time", { datetime: new Date(at).toISOString() }, clock(at)), text));
  show(byId("events"), ...items.length ? items : [make("li", {}, "No events yet.")]);
}
