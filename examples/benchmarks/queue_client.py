"""A producer or worker of Celery or RQ with default settings: queue_client.py LIBRARY ROLE URL [COUNT].

`queue_processes.py` describes the roles. RQ has only those that measure speed.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterator
from itertools import count
from uuid import uuid4

from celery import Celery, current_task
from redis import Redis
from rq import Queue, Worker, get_current_job

library, role, url = sys.argv[1:4]
backlog = int(sys.argv[4]) if sys.argv[4:] else 0
app = Celery(broker=url, broker_transport_options={"master_name": "jobs"})


def record(file: str, number: object) -> None:
    with open(file, "a") as lines:
        lines.write(f"{number}\n")


def batches() -> Iterator[range]:
    return (range(first, min(first + 500, backlog)) for first in range(0, backlog, 500))


def celery_job() -> None:
    record("runs", current_task.request.id)
    if role == "cycle":
        app.send_task("job")


def celery_fill() -> None:
    """Copies one real message, because Celery would need minutes to send them all."""
    placeholder = app.send_task("job").id
    store = app.connection().default_channel.client
    message = store.rpop("celery").decode()
    tag = json.loads(message)["properties"]["delivery_tag"]
    for batch in batches():
        copies = (message.replace(placeholder, str(number)).replace(tag, str(uuid4())) for number in batch)
        store.lpush("celery", *copies)


def celery_produce() -> None:
    for number in count(backlog):
        try:
            app.send_task("job", task_id=str(number))
        except Exception as error:
            # After a broken connection, kombu can also raise an `AttributeError`.
            print(f"job {number} was not added: {error!r}", flush=True)
        else:
            record("acknowledged", number)
        time.sleep(0.002)


def celery_list() -> None:
    store = app.connection().default_channel.client
    messages = [json.loads(entry)[0] for entry in store.hvals("unacked")]
    for first in range(0, store.llen("celery"), 500):
        messages += map(json.loads, store.lrange("celery", first, first + 499))
    for message in messages:
        record("left", message["headers"]["id"])


def celery_work() -> None:
    app.task(name="job")(celery_job)
    app.worker_main(["worker"])


def rq_job() -> None:
    record("runs", get_current_job().id)
    Queue(connection=get_current_job().connection).enqueue("__main__.rq_job")


def rq_fill() -> None:
    queue = Queue(connection=Redis.from_url(url))
    for batch in batches():
        queue.enqueue_many([Queue.prepare_data("__main__.rq_job") for _ in batch])


def rq_work() -> None:
    Worker(["default"], connection=Redis.from_url(url)).work()


ROLES = {
    "celery": {
        "fill": celery_fill,
        "produce": celery_produce,
        "list": celery_list,
        "work": celery_work,
        "cycle": celery_work,
    },
    "rq": {"fill": rq_fill, "cycle": rq_work},
}

if __name__ == "__main__":
    ROLES[library][role]()
