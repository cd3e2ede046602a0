// Handles the user's input. Polls /status.json once per second, and also /key.json while a key is selected.

const POLL = 1000;

function draw() {
  if (!status) return;
  // While the node does not respond, the header says so.
  if (!byId("main").classList.contains("stale")) drawHeader();
  drawCharts();
  drawGone();
  drawRing();
  drawMove();
  drawTable();
  drawEvents();
  drawAnswer();
}

async function ask(path) {
  // Behind a reverse proxy, the page's path has a prefix, which may or may not end with a slash.
  const url = location.origin + location.pathname.replace(/\/$/, "") + path;
  const response = await fetch(url, { signal: AbortSignal.timeout(15000) });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

async function poll() {
  try {
    const key = watched;
    const asked = key === null ? null : lookUp(key);
    const next = await ask("/status.json");
    if (next.error) throw new Error(next.error);
    take(next);
    const found = await asked;
    if (key === watched) answer = found;
    byId("main").classList.remove("stale");
    draw();
  } catch (e) {
    byId("main").classList.add("stale");
    say("verdict", "✘ this node is not responding", "bad");
    say("members", "");
    say("source", `${e.message}. The figures on this page are out of date.`);
  }
}

async function pollForEver() {
  for (;;) {
    if (!document.hidden || !status) await poll();
    await new Promise(resolve => setTimeout(resolve, POLL));
  }
}

byId("key-form").addEventListener("submit", event => {
  event.preventDefault();
  [watched, answer] = [{ database: Number(byId("database").value), name: byId("key").value }, null];
  drawAnswer();
  poll();
});
byId("key-clear").addEventListener("click", () => {
  [watched, answer, byId("key").value] = [null, null, ""];
  draw();
});
byId("gone").addEventListener("change", () => {
  gone = byId("gone").value;
  draw();
});
byId("database").addEventListener("change", () => {
  if (watched) byId("key-form").requestSubmit();
});
byId("requests").addEventListener("change", () => {
  chosen = byId("requests").value;
  draw();
});
byId("charted").addEventListener("change", () => {
  charted = byId("charted").value;
  draw();
});
for (const type of ["pointerdown", "pointermove", "pointerleave"]) {
  byId("charts").addEventListener(type, event => {
    const box = event.target.closest(".plot")?.getBoundingClientRect();
    pointed = box ? Math.max((event.clientX - box.left) / box.width, 0) : null;
    drawCharts();
  });
}
document.addEventListener("click", event => {
  const { column, node } = event.target.closest("[data-column], [data-node]")?.dataset ?? {};
  if (column) [sortBy, sortDown] = [column, column === sortBy && !sortDown];
  if (node) gone = gone === node ? "" : node;
  if (column || node) draw();
});
show(byId("database"), ...Array.from({ length: DATABASES }, (_, i) => make("option", { value: i }, `Database ${i}`)));
drawAnswer();
pollForEver();
