"""Runs a job queue against two nodes of an empty store: job_queues.py FUNCTION PORT PORT.

The producer uses the first node, and the worker the second. Each worker is the library's own command, and has
the default settings unless a comment says otherwise.

`clients.rs` runs the functions `celery` and `rq`. Run `huey`, `arq` and `channels` by hand, after:

    uv pip install -r requirements.txt --overrides requirements.txt huey==3.6.3 channels-redis==4.3.0
"""

import asyncio
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import chdir, contextmanager, suppress
from datetime import timedelta
from pathlib import Path

import redis

PLAIN = [f"plain{number}" for number in range(10)]
DELAY = 2
PATIENCE = 60
# redis-py 8 gives up on a reply after five seconds, with any server, even if the command blocks for longer.
LONG_READS = f"?socket_timeout={2 * PATIENCE}"


def job(name):
    """Records a run. In its first run, `flaky` fails, and a job called `stuck…` never ends."""
    is_first = name not in runs()
    with open("runs", "a") as file:
        file.write(f"{name} {time.time()}\n")
    if is_first and name == "flaky":
        raise RuntimeError("the first run fails")
    if is_first and name.startswith("stuck"):
        time.sleep(10 * PATIENCE)
    return name.upper()


def records():
    return [line.split() for line in Path("runs").read_text().splitlines()]


def runs():
    return Counter(name for name, _ in records())


def check_runs(began, once, twice):
    """Checks how often each job has run, and that `delayed` has not run early."""
    assert runs() == Counter([*PLAIN, "delayed", *once, *twice, *twice]), runs()
    # RQ rounds the time down to a second.
    assert float(dict(records())["delayed"]) >= int(began) + DELAY


def wait_until(what, condition):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, f"gave up waiting until {what}; the runs are {runs()}"
        time.sleep(0.05)


@contextmanager
def worker(command, application=""):
    """Runs `python -m command`, and kills it with SIGKILL. `application` is the source of a module `app`."""
    Path("app.py").write_text(f"from job_queues import *\n{application}")
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parent)}
    with open("log", "w") as log:
        arguments = [sys.executable, "-B", "-u", "-m", *command.split()]
        process = subprocess.Popen(arguments, env=environment, stdout=log, stderr=log, start_new_session=True)
    try:
        yield
        assert process.poll() is None, "the worker has exited"
        # Workers only log the errors of their housekeeping.
        assert "redis.exceptions" not in Path("log").read_text(), "the worker has logged an error"
    finally:
        kill_session(process.pid)
        process.wait()
        print(Path("log").read_text(), file=sys.stderr)


def kill_session(leader):
    with suppress(ProcessLookupError):
        os.killpg(leader, signal.SIGKILL)
    # RQ runs each job in a process group of its own.
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with suppress(ProcessLookupError):
            if os.getsid(pid) == leader:
                os.kill(pid, signal.SIGKILL)


def celery_app(url, **transport_options):
    from celery import Celery

    app = Celery(broker=url, backend=url, broker_transport_options=transport_options)
    app.task(name="job", autoretry_for=[RuntimeError], retry_backoff=True)(job)
    app.task(name="late", acks_late=True)(job)
    return app


def celery(first, second):
    app, began = celery_app(first), time.time()
    command = "celery --app app worker --concurrency 2"
    results = {name: app.send_task("job", [name]) for name in [*PLAIN, "flaky"]}
    results["delayed"] = app.send_task("job", ["delayed"], countdown=DELAY)
    with worker(command, f"app = celery_app({second!r})"):
        for name, result in results.items():
            assert result.get(PATIENCE) == name.upper()
        assert app.control.ping(timeout=PATIENCE, limit=1)
        early, late = app.send_task("job", ["stuck_early"]), app.send_task("late", ["stuck_late"])
        wait_until("both jobs run", lambda: runs()["stuck_early"] and runs()["stuck_late"])
        store = redis.from_url(first)
        wait_until("only one job is unacknowledged", lambda: store.hlen("unacked") == 1)
    # A job dies with its worker, unless it has `acks_late`. By default, such a job returns after an hour.
    with worker(command, f"app = celery_app({second!r}, visibility_timeout=0)"):
        assert late.get(PATIENCE) == "STUCK_LATE" and early.state == "PENDING"
    check_runs(began, once=["stuck_early"], twice=["flaky", "stuck_late"])


def rq(first, second):
    from rq import Queue, Retry

    queue, began = Queue(connection=redis.from_url(first + LONG_READS)), time.time()
    jobs = [queue.enqueue_in(timedelta(seconds=DELAY), "app.job", "delayed")]
    jobs += [queue.enqueue("app.job", name, retry=Retry(1)) for name in [*PLAIN, "flaky"]]

    def check_result(job):
        wait_until(f"{job.args} has finished", lambda: job.is_finished)
        assert job.return_value() == job.args[0].upper()

    # A worker waits for one queue with `BLMOVE`, and for several with `BLPOP`.
    with worker(f"rq.cli worker --url {second} --with-scheduler"):
        for job in jobs:
            check_result(job)
        stuck = queue.enqueue("app.job", "stuck", retry=Retry(1))
        wait_until("the job runs", lambda: runs()["stuck"])
    with worker(f"rq.cli worker --url {second} high default"):
        # This waits with `XREAD`.
        assert queue.enqueue("app.job", "next").latest_result(timeout=PATIENCE).return_value == "NEXT"
        assert stuck.is_started
        # Workers retry a job whose heartbeat is 90 seconds old. No setting takes that below a minute, so this
        # calls their cleanup with a later time.
        queue.started_job_registry.cleanup(time.time() + 100)
        check_result(stuck)
    check_runs(began, once=["next"], twice=["flaky", "stuck"])


def huey_task(url):
    from huey import RedisHuey

    return RedisHuey(url=url).task(retries=1, name="job")(lambda name: job(name))


def huey(first, second):
    # Huey finds a task by the name of its module, which must be the same here as in the worker.
    from job_queues import huey_task

    task, began = huey_task(first), time.time()
    consumer = "huey.bin.huey_consumer app.queue", f"queue = huey_task({second!r}).huey"
    results = {name: task(name) for name in PLAIN}
    results["delayed"] = task.schedule(["delayed"], delay=DELAY)
    task("flaky")
    with worker(*consumer):
        for name, result in results.items():
            assert result.get(blocking=True, timeout=PATIENCE) == name.upper()
        wait_until("the job is retried", lambda: runs()["flaky"] == 2)
        task("stuck")
        wait_until("the job runs", lambda: runs()["stuck"])
    # A job dies with its worker.
    with worker(*consumer):
        assert task("next").get(blocking=True, timeout=PATIENCE) == "NEXT"
    assert task.huey.pending_count() == task.huey.scheduled_count() == 0
    check_runs(began, once=["stuck", "next"], twice=["flaky"])


def arq_settings(url):
    from arq import Retry, func
    from arq.connections import RedisSettings

    async def run(_context, name):
        try:
            return job(name)
        except RuntimeError as error:
            raise Retry from error

    # The job of a dead worker returns ten seconds after its timeout, which is five minutes by default.
    functions = [func(run, name="job")]
    return {"functions": functions, "redis_settings": RedisSettings.from_dsn(url), "job_timeout": 5}


async def arq(first, second):
    from arq import create_pool

    pool, began = await create_pool(arq_settings(first)["redis_settings"]), time.time()
    command = "arq app.settings", f"settings = arq_settings({second!r})"
    jobs = {name: await pool.enqueue_job("job", name) for name in [*PLAIN, "flaky"]}
    jobs["delayed"] = await pool.enqueue_job("job", "delayed", _defer_by=DELAY)
    with worker(*command):
        for name, queued in jobs.items():
            assert await queued.result(PATIENCE) == name.upper()
        stuck = await pool.enqueue_job("job", "stuck")
        wait_until("the job runs", lambda: runs()["stuck"])
    with worker(*command):
        assert await stuck.result(PATIENCE) == "STUCK"
    check_runs(began, once=[], twice=["flaky", "stuck"])


def channels_application():
    from channels.consumer import AsyncConsumer
    from channels.routing import ChannelNameRouter

    class Consumer(AsyncConsumer):  # type: ignore[misc]
        async def run(self, message):
            await self.channel_layer.group_send("results", {"type": "result", "text": job(message["name"])})

    return ChannelNameRouter({"jobs": Consumer.as_asgi()})


async def channels(first, second):
    """Channels has neither retries nor delays. A worker sends each result to a group at both nodes."""
    from channels_redis.core import RedisChannelLayer

    layers = [RedisChannelLayer([url + LONG_READS]) for url in (first, second)]
    members = [(layer, await layer.new_channel()) for layer in layers]
    for layer, channel in members:
        await layer.group_add("results", channel)

    async def check_job(name):
        await layers[0].send("jobs", {"type": "run", "name": name})
        received = asyncio.gather(*(layer.receive(channel) for layer, channel in members))
        for message in await asyncio.wait_for(received, PATIENCE):
            assert message["text"] == name.upper()

    backend = {"BACKEND": "channels_redis.core.RedisChannelLayer", "CONFIG": {"hosts": [second + LONG_READS]}}
    settings = f"""
INSTALLED_APPS, CHANNEL_LAYERS = ["channels"], {{"default": {backend}}}
ASGI_APPLICATION, application = "app.application", channels_application()
"""
    command = "django runworker jobs --settings app", settings
    with worker(*command):
        for name in PLAIN:
            await check_job(name)
        await layers[0].send("jobs", {"type": "run", "name": "stuck"})
        wait_until("the job runs", lambda: runs()["stuck"])
    # A message dies with its worker.
    with worker(*command):
        await check_job("next")
    assert runs() == Counter([*PLAIN, "stuck", "next"]), runs()


if __name__ == "__main__":
    sys.dont_write_bytecode = True
    with tempfile.TemporaryDirectory() as directory, chdir(directory):
        Path("runs").touch()
        if coroutine := globals()[sys.argv[1]](*(f"redis://127.0.0.1:{port}" for port in sys.argv[2:])):
            asyncio.run(coroutine)
