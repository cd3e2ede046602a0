// Handles the user's input. Polls /status.json once per second, and also /key.json while a key is selected.

const POLL = 1000;

function draw() {
  if (!status) return;
  drawHeader();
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
    const asked = key === null ? null : ask(`/key.json?${encodeURIComponent(key)}`).catch(e => ({ error: e.message }));
    const next = await ask("/status.json");
    if (next.error) throw new Error(next.error);
    take(next);
    const found = await asked;
    if (key === watched) answer = found;
    draw();
  } catch (e) {
    say("verdict", "✘ this node is not responding", "bad");
    say("source", `${e.message}. The information below is out of date.`);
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
  [watched, answer] = [byId("key").value, null];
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
document.addEventListener("click", event => {
  const { column, node } = event.target.closest("[data-column], [data-node]")?.dataset ?? {};
  if (column) [sortBy, sortDown] = [column, column === sortBy && !sortDown];
  if (node) gone = gone === node ? "" : node;
  if (column || node) draw();
});
drawAnswer();
pollForEver();
