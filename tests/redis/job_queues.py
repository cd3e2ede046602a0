"""Checks that the worker of a job queue fails visibly and loses no job: job_queues.py FUNCTION PORT PORT.

The producer uses the first node, and the worker the second. Each worker is the library's own command.
"""

import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import redis

JOBS = 3


def check_worker_reports(error, command, application=""):
    """Runs `python -m command` until it prints `error`. `application` is the source of its module `app`."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "app.py").write_text(application)
        log = Path(directory, "log")
        with log.open("w") as output:
            arguments = [sys.executable, "-u", "-m", *command.split()]
            worker = subprocess.Popen(
                arguments, cwd=directory, stdout=output, stderr=output, start_new_session=True
            )
        try:
            deadline = time.monotonic() + 120
            while error not in log.read_text():
                assert time.monotonic() < deadline, f"the worker did not report {error!r}:\n{log.read_text()}"
                time.sleep(0.05)
        finally:
            # Some workers retry forever, and some have child processes.
            os.killpg(worker.pid, signal.SIGKILL)
            worker.wait()


def rq(producer, worker):
    from rq import Queue

    queue = Queue(connection=redis.from_url(producer))
    jobs = [queue.enqueue("os.getpid") for _ in range(JOBS)]
    for options, error in [("default", "'BLMOVE'"), ("high default", "'BLPOP'")]:
        check_worker_reports(error, f"rq.cli worker --url {worker} {options}")
        assert queue.jobs == jobs


def celery(producer, worker):
    from celery import Celery

    app = Celery(broker=producer)
    for _ in range(JOBS):
        app.send_task("celery.accumulate")
    check_worker_reports("Unrecoverable error", f"celery --broker {worker} worker --concurrency 1")
    assert redis.from_url(producer).llen("celery") == JOBS


def huey(producer, worker):
    from huey import RedisHuey

    queue = RedisHuey(url=producer)
    task = queue.task()(os.getpid)
    jobs = [task().id for _ in range(JOBS)]
    application = f"import huey, os; queue = huey.RedisHuey(url={worker!r}); queue.task()(os.getpid)"
    check_worker_reports("'BRPOP'", "huey.bin.huey_consumer app.queue", application)
    assert [job.id for job in queue.pending()] == jobs


if __name__ == "__main__":
    globals()[sys.argv[1]](*(f"redis://127.0.0.1:{port}" for port in sys.argv[2:]))
