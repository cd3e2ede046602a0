// A producer or worker of BullMQ with default settings: queue_client.js bullmq ROLE URL [COUNT].
//
// `queue_processes.py` describes the roles. A worker runs 50 jobs at a time.
const { once } = require("node:events");
const { appendFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

const [role, url, count] = process.argv.slice(3);
const backlog = Number(count);
const addresses = url.split(";").map((one) => ({ host: new URL(one).hostname, port: Number(new URL(one).port) }));
const connection = url.startsWith("sentinel:") ? { sentinels: addresses, name: "jobs" } : addresses[0];
const queue = new Queue("jobs", { connection });

const record = (file, number) => appendFileSync(file, `${number}\n`);

async function work(afterwards) {
  const run = async (job) => {
    record("runs", job.data.number);
    await afterwards(job);
  };
  const worker = new Worker("jobs", run, { connection, concurrency: 50 });
  await once(process, "SIGTERM");
  await worker.close();
}

const roles = {
  async fill() {
    for (let first = 0; first < backlog; first += 500) {
      const length = Math.min(500, backlog - first);
      await queue.addBulk(Array.from({ length }, (_, index) => ({ name: "job", data: { number: first + index } })));
    }
  },

  async produce() {
    for (let number = backlog; ; number++) {
      await queue.add("job", { number }).then(() => record("acknowledged", number), console.error);
      await sleep(2);
    }
  },

  async list() {
    for (const state of ["active", "waiting"]) {
      const size = await queue.getJobCountByTypes(state);
      for (let first = 0; first < size; first += 500) {
        for (const job of await queue.getJobs([state], first, first + 499)) record("left", job.data.number);
      }
    }
  },

  // Jobs that took no time would use up the backlog before a fault is over.
  work: () => work(() => sleep(100)),

  cycle: () => work((job) => queue.add("job", job.data)),
};

roles[role]().then(() => process.exit(0));
