"""Runs a library that builds on redis-py against two nodes: applications.py FUNCTION PORT PORT.

Each library has the settings from its own documentation. The functions that end in `_batches` send
transactions on several keys.
"""

import asyncio
import faulthandler
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import redis

DJANGO = "django.core.cache.backends.redis.RedisCache"
DJANGO_REDIS = "django_redis.cache.RedisCache"


def url(port, database=0):
    return f"redis://127.0.0.1:{port}/{database}"


def django_caches(ports, backend, database=0):
    from django.conf import settings
    from django.core.cache import caches

    one, other = ({"BACKEND": backend, "LOCATION": url(port, database)} for port in ports)
    settings.configure(CACHES={"default": one, "other": other}, SECRET_KEY="secret")
    return caches["default"], caches["other"]


def check_django_cache(one, other):
    one.set("user", {"name": "Ada"})
    assert other.get("user") == {"name": "Ada"} and not other.add("user", 1)
    assert one.get_or_set("count", 1) == 1 and other.incr("count", 4) == 5 and one.decr("count") == 4
    assert one.touch("count", 600) and one.touch("count", None) and other.has_key("count")
    assert other.get_many(["count", "nothing"]) == {"count": 4}
    assert one.delete("count")
    one.delete_many(["count", "nothing"])
    one.clear()
    assert other.get("user") is None


def django_cache(ports):
    check_django_cache(*django_caches(ports, DJANGO))


def django_cache_batches(ports):
    one, other = django_caches(ports, DJANGO)
    one.set_many({"a": 1, "b": "two"}, 600)
    assert other.get_many(["a", "b"]) == {"a": 1, "b": "two"}
    assert 0 < redis.from_url(url(ports[1])).ttl(one.make_key("b")) <= 600


def django_sessions(ports):
    from django.conf import settings
    from django.contrib.sessions.backends.cache import SessionStore

    django_caches(ports, DJANGO)
    session = SessionStore()
    session["user"] = "Ada"
    session.save()
    key = session.session_key
    settings.SESSION_CACHE_ALIAS = "other"
    assert SessionStore(key)["user"] == "Ada"
    session.flush()
    assert "user" not in SessionStore(key)


def django_redis(ports):
    one, other = django_caches(ports, DJANGO_REDIS, database=1)
    database_0 = redis.from_url(url(ports[0]))
    database_0.set(one.make_key("user"), "kept")
    check_django_cache(one, other)
    assert database_0.get(one.make_key("user")) == b"kept"
    one.set("fruit", "apple", 600)
    assert 0 < other.ttl("fruit") <= 600
    assert other.keys("*") == list(other.iter_keys("*")) == ["fruit"]
    with one.lock("job"):
        assert not other.lock("job").acquire(blocking=False)
    assert other.lock("job").acquire(blocking=False)


def django_redis_batches(ports):
    one, other = django_caches(ports, DJANGO_REDIS, database=1)
    values = {"user:1": "Ada", "user:2": "Alan", "fruit": "apple"}
    one.set_many(values)
    assert other.get_many(values) == values
    assert other.delete_pattern("user:*") == 2
    assert one.get_many(values) == {"fruit": "apple"}


def flask_session(ports):
    from flask import Flask, session
    from flask_session import Session

    def visit():
        session["visits"] = session.get("visits", 0) + 1
        return str(session["visits"])

    def serve(port):
        app = Flask(__name__)
        app.config.update(SESSION_TYPE="redis", SESSION_REDIS=redis.from_url(url(port)))
        Session(app)
        app.route("/")(visit)
        return app.test_client()

    one, other = map(serve, ports)
    assert one.get("/").text == "1"
    other.set_cookie("session", one.get_cookie("session").value)
    assert other.get("/").text == "2" and one.get("/").text == "3"


def flask_caching(ports):
    from flask import Flask
    from flask_caching import Cache

    def serve(port, page):
        app = Flask(__name__)
        cache = Cache(app, config={"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": url(port)})
        app.route("/")(cache.cached()(lambda: page))
        return app.test_client(), cache

    (one, cache), (other, _) = map(serve, ports, ["first", "second"])
    assert one.get("/").text == other.get("/").text == "first"
    assert cache.set_many({"a": 1, "b": 2}) and cache.get_many("a", "b") == [1, 2]
    assert cache.clear() and other.get("/").text == "second"


def flask_limiter(ports):
    from flask import Flask
    from flask_limiter import Limiter
    from flask_limiter.util import get_remote_address

    def serve(port):
        app = Flask(__name__)
        Limiter(get_remote_address, app=app, default_limits=["25 per hour"], storage_uri=url(port))
        app.route("/")(lambda: "hello")
        return app

    apps = [serve(port) for port in ports]
    with ThreadPoolExecutor(8) as threads:
        statuses = threads.map(lambda app: app.test_client().get("/").status_code, apps * 20)
    assert sorted(statuses) == [200] * 25 + [429] * 15


def check_limit(limiters, is_allowed, threads=8):
    """Checks that two limiters together allow 25 of 40 requests."""
    with ThreadPoolExecutor(threads) as pool:
        assert sorted(pool.map(is_allowed, limiters * 20)) == [False] * 15 + [True] * 25


def limits_moving_window(ports):
    from limits import parse, storage, strategies

    limit = parse("25 per hour")
    one, other = (
        strategies.MovingWindowRateLimiter(storage.storage_from_string(url(port))) for port in ports
    )
    check_limit([one, other], lambda limiter: limiter.hit(limit, "Ada"))
    one.clear(limit, "Ada")
    assert other.hit(limit, "Ada", cost=5) and one.get_window_stats(limit, "Ada").remaining == 20


def limits_sliding_counter(ports):
    from limits import parse, storage, strategies

    limit = parse("25 per day")
    limiters = [
        strategies.SlidingWindowCounterRateLimiter(storage.storage_from_string(url(port))) for port in ports
    ]
    check_limit(limiters, lambda limiter: limiter.hit(limit, "Ada"))
    # The script renames the current window when the next one begins.
    brief = parse("1 per second")
    assert limiters[0].hit(brief, "Alan")
    while not limiters[1].hit(brief, "Alan"):
        time.sleep(0.1)


def throttled_sliding_window(ports):
    from throttled import RedisStore, Throttled, per_week

    stores = [RedisStore(server=url(port)) for port in ports]
    limiters = [Throttled(using="sliding_window", quota=per_week(25), store=store) for store in stores]
    check_limit(limiters, lambda limiter: not limiter.limit("Ada").limited)


def throttled_token_bucket(ports):
    from throttled import RedisStore, Throttled, per_day

    stores = [RedisStore(server=url(port)) for port in ports]
    one, other = (Throttled(using="token_bucket", quota=per_day(25), store=store) for store in stores)
    check_limit([one, other], lambda limiter: not limiter.limit("Ada").limited)
    assert not one.limit("Alan", cost=5).limited and other.peek("Alan").remaining == 20


def pyrate_limiter(ports):
    from pyrate_limiter import Duration, Limiter, Rate, RedisBucket

    one, other = (
        RedisBucket.init([Rate(25, Duration.HOUR)], redis.from_url(url(port)), "bucket") for port in ports
    )
    # The library ignores entries that are newer than the request, so a race admits too many on any server.
    check_limit(
        [Limiter(one), Limiter(other)], lambda limiter: limiter.try_acquire("Ada", blocking=False), threads=1
    )
    assert other.count() == 25
    assert one.leak(one.now() + int(Duration.DAY)) == 25 and other.count() == 0


def requests_cache(ports):
    from flask import Flask, redirect
    from requests_cache import CachedSession, RedisCache
    from werkzeug.serving import make_server

    app, pages = Flask(__name__), ["first", "second"]
    app.add_url_rule("/old", "old", lambda: redirect("/new"))
    app.add_url_rule("/new", "new", lambda: pages.pop(0))
    server = make_server("127.0.0.1", 0, app)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    old = f"http://127.0.0.1:{server.port}/old"
    one, other = (CachedSession(backend=RedisCache(host="127.0.0.1", port=port)) for port in ports)
    assert one.get(old).text == other.get(old).text == "first"
    assert len(other.cache.redirects) == 1
    one.cache.clear()
    assert len(other.cache.redirects) == 0 and other.get(old).text == "second"


def dogpile_region(port):
    from dogpile.cache import make_region

    arguments = {"url": url(port), "redis_expiration_time": 7200}
    arguments.update(distributed_lock=True, thread_local_lock=False)
    return make_region().configure("dogpile.cache.redis", arguments=arguments)


def dogpile(ports):
    one, other = map(dogpile_region, ports)

    def create():
        assert not other.backend.get_mutex("fruit").acquire(wait=False)
        return "apple"

    assert one.get_or_create("fruit", create) == other.get_or_create("fruit", lambda: "pear") == "apple"
    one.delete("fruit")
    assert other.get_or_create("fruit", lambda: "pear") == "pear"


def dogpile_batches(ports):
    one, other = map(dogpile_region, ports)
    one.set_multi({"a": 1, "b": 2})
    assert other.get_multi(["a", "b"]) == [1, 2]
    other.delete_multi(["a", "b"])
    assert not any(one.get_multi(["a", "b"]))


def aiocache_at(port):
    from aiocache import Cache

    return Cache(Cache.REDIS, endpoint="127.0.0.1", port=port, namespace="main")


async def aiocache(ports):
    from aiocache.lock import OptimisticLock, OptimisticLockError, RedLock

    async with aiocache_at(ports[0]) as one, aiocache_at(ports[1]) as other:
        assert await one.set("count", 1, ttl=600) and await other.increment("count") == 2
        async with RedLock(one, "job", lease=600):
            assert await other.exists("job-lock")
        assert not await other.exists("job-lock")
        async with OptimisticLock(one, "count") as winner, OptimisticLock(other, "count") as loser:
            await winner.cas(3)
            [outcome] = await asyncio.gather(loser.cas(4), return_exceptions=True)
        assert isinstance(outcome, OptimisticLockError) and await other.get("count") == 3
        assert await one.clear("main") and await other.get("count") is None


async def aiocache_batches(ports):
    async with aiocache_at(ports[0]) as one, aiocache_at(ports[1]) as other:
        await one.multi_set([("a", 1), ("b", 2)], ttl=600)
        assert await other.multi_get(["a", "b"]) == [1, 2]
        assert 0 < await other.raw("ttl", "main:b") <= 600


def celery(ports):
    from celery import Celery
    from celery.contrib.testing.worker import start_worker

    caller, worker = (Celery(broker="memory://", backend=url(port)) for port in ports)
    is_waiting = threading.Event()

    def add(a, b):
        # The caller has found no stored result by then, so only a message can tell it the sum.
        is_waiting.wait(60)
        return a + b

    worker.task(name="add")(add)
    with start_worker(worker, perform_ping_check=False):
        result = caller.send_task("add", (2, 3))
        assert result.get(timeout=60, on_interval=is_waiting.set) == 5
    assert caller.AsyncResult(result.id).state == "SUCCESS"
    result.forget()
    assert worker.AsyncResult(result.id).state == "PENDING"


def apscheduler(ports):
    from apscheduler.events import EVENT_JOB_EXECUTED
    from apscheduler.jobstores.redis import RedisJobStore
    from apscheduler.schedulers.background import BackgroundScheduler

    one, other = (
        BackgroundScheduler(jobstores={"default": RedisJobStore(host="127.0.0.1", port=port)})
        for port in ports
    )
    one.start(paused=True)
    one.add_job("os:getpid", misfire_grace_time=None)
    one.add_job("os:getpid", "interval", days=1, id="daily")
    has_run = threading.Event()
    other.add_listener(lambda _: has_run.set(), EVENT_JOB_EXECUTED)
    other.start()
    assert has_run.wait(60)
    other.shutdown()
    assert [job.id for job in one.get_jobs()] == ["daily"]


def cacheops(ports):
    import django
    from django.conf import settings
    from django.core.management import call_command
    from django.db import connection

    settings.configure(
        INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "cacheops"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        CACHEOPS_REDIS=url(ports[0]),
        CACHEOPS={"auth.group": {"ops": "all", "timeout": 600}},
    )
    django.setup()
    call_command("migrate", verbosity=0)
    from django.contrib.auth.models import Group

    def names():
        return [Group.objects.filter(pk=group.pk).exclude(name=str(n))[0].name for n in range(60)]

    group = Group.objects.create(name="old")
    assert names() == ["old"] * 60
    connection.cursor().execute("UPDATE auth_group SET name = 'unseen'")
    assert names() == ["old"] * 60
    group.name = "new"
    group.save()
    assert names() == ["new"] * 60


async def fastapi_cache(ports):
    from fastapi_cache.backends.redis import RedisBackend
    from redis.asyncio import from_url

    one, other = (RedisBackend(from_url(url(port))) for port in ports)
    for key in ["users:1", *(f"pages:{n}" for n in range(60))]:
        await one.set(key, b"cached", expire=600)
    ttl, value = await other.get_with_ttl("pages:7")
    assert 0 < ttl <= 600 and value == b"cached"
    await other.clear("pages")
    assert await one.redis.keys() == [b"users:1"]


def langchain(ports):
    from langchain_community.storage import RedisStore

    one, other = (RedisStore(redis_url=url(port), namespace="documents", ttl=600) for port in ports)
    one.mset([("a", b"1"), ("b", b"2"), ("c", b"3")])
    assert other.mget(["a", "b", "nothing"]) == [b"1", b"2", None]
    other.mdelete(["a", "b"])
    assert list(one.yield_keys()) == ["c"]


async def arq(ports):
    from arq import Worker, create_pool, func
    from arq.connections import RedisSettings

    runs = []

    async def double(_context, number):
        runs.append(number)
        return 2 * number

    nodes = [RedisSettings("127.0.0.1", port) for port in ports]
    producer = await create_pool(nodes[0])
    jobs = [await producer.enqueue_job("double", number) for number in range(20)]
    workers = [Worker([func(double, name="double")], redis_settings=node, burst=True) for node in nodes]
    await asyncio.gather(*(worker.main() for worker in workers))
    assert [await job.result(timeout=60) for job in jobs] == list(range(0, 40, 2))
    assert sorted(runs) == list(range(20))


if __name__ == "__main__":
    # A lock that is never released would otherwise block the test forever.
    faulthandler.dump_traceback_later(120, exit=True)
    if coroutine := globals()[sys.argv[1]]([int(port) for port in sys.argv[2:]]):
        asyncio.run(coroutine)
