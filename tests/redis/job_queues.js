// Runs BullMQ against two nodes of an empty store: job_queues.js bullmq PORT PORT.
//
// The producers use the first node, and the workers the second. They have the default settings unless a comment
// says otherwise.
const assert = require("node:assert/strict");
const { fork } = require("node:child_process");
const { once } = require("node:events");
const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");

const ports = process.argv.slice(3);
const [first, second] = ports.map((port) => ({ connection: { host: "127.0.0.1", port: Number(port) } }));
const DELAY = 1000;
// By default, the job of a dead worker returns after up to a minute.
const STALLED = { stalledInterval: 500 };
const SHORT_LOCK = { lockDuration: 1000 };

// BullMQ would only log an error, and try again.
const strict = (emitter) => emitter.on("error", assert.ifError);

// Returns a queue, and the events that are read from its stream.
async function open(name) {
  const queue = strict(new Queue(name, first));
  // Without an id, the reader would miss the events before its first `XREAD`.
  const events = strict(new QueueEvents(name, { ...first, lastEventId: "0" }));
  await events.waitUntilReady();
  return [queue, events];
}

// Returns the results of jobs that cannot have finished yet, as their events report them.
function results(events, jobs) {
  const resultOf = (job) =>
    new Promise((resolve) => events.once(`completed:${job.id}`, ({ returnvalue }) => resolve(returnvalue)));
  return Promise.all(jobs.map(resultOf));
}

async function plainRetriedAndDelayedJobs() {
  const [queue, events] = await open("jobs");
  const plain = Array.from({ length: 10 }, (_, number) => `plain${number}`);
  const jobs = await queue.addBulk(plain.map((name) => ({ name })));
  jobs.push(await queue.add("flaky", {}, { attempts: 2, backoff: 100 }));
  jobs.push(await queue.add("delayed", {}, { delay: DELAY }));
  const [finished, runs] = [results(events, jobs), []];
  const run = async (job) => {
    runs.push(job.name);
    if (job.name === "flaky" && job.attemptsMade === 0) throw new Error("the first run fails");
    return job.name.toUpperCase();
  };
  strict(new Worker("jobs", run, second));
  assert.deepEqual(await finished, jobs.map((job) => job.name.toUpperCase()));
  assert.deepEqual(runs.sort(), ["delayed", "flaky", "flaky", ...plain]);
  const delayed = await queue.getJob(jobs.at(-1).id);
  assert.ok(delayed.processedOn >= delayed.timestamp + DELAY);
  assert.deepEqual(await queue.getJobCounts("completed", "failed", "active"), { completed: 12, failed: 0, active: 0 });
}

async function priorities() {
  const [queue, events] = await open("priorities");
  const jobs = await queue.addBulk([3, 1, 2_000_000, 2].map((priority) => ({ name: "job", opts: { priority } })));
  const [finished, order] = [results(events, jobs), []];
  strict(new Worker("priorities", async (job) => order.push(job.opts.priority), second));
  await finished;
  assert.deepEqual(order, [1, 2, 3, 2_000_000]);
}

async function flow() {
  const [, events] = await open("sums");
  const square = async (job) => job.data.number ** 2;
  const sum = async (job) => Object.values(await job.getChildrenValues()).reduce((a, b) => a + b);
  // These workers are idle when the jobs arrive.
  await strict(new Worker("squares", square, second)).waitUntilReady();
  await strict(new Worker("sums", sum, second)).waitUntilReady();
  const completed = once(events, "completed");
  const children = [1, 2, 3].map((number) => ({ name: "square", queueName: "squares", data: { number } }));
  await strict(new FlowProducer(first)).add({ name: "sum", queueName: "sums", children });
  assert.equal((await completed)[0].returnvalue, 14);
}

async function killedWorker() {
  const [queue, events] = await open("stuck");
  const job = await queue.add("stuck", {});
  const doomed = fork(__filename, ["stuckWorker", ...ports]);
  await once(doomed, "message");
  doomed.kill("SIGKILL");
  await once(doomed, "exit");
  const [stalled, finished] = [once(events, "stalled"), results(events, [job])];
  strict(new Worker("stuck", async (job) => job.attemptsStarted, { ...second, ...STALLED }));
  assert.equal((await stalled)[0].jobId, job.id);
  assert.deepEqual(await finished, [2]);
}

const functions = {
  bullmq: () => Promise.all([plainRetriedAndDelayedJobs(), priorities(), flow(), killedWorker()]),

  // Tells its parent when it has begun a job, which it never finishes.
  stuckWorker() {
    const run = () => new Promise(() => process.send("running"));
    strict(new Worker("stuck", run, { ...second, ...STALLED, ...SHORT_LOCK }));
    return once(process, "disconnect");
  },
};

setTimeout(() => assert.fail("the test did not end within two minutes"), 120_000);
// Open connections would keep the process alive.
functions[process.argv[2]]().then(() => process.exit(0));
