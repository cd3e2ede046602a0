"""Uses a Redis port through real clients: clients.py PORT plain|django|tls [CERTIFICATES]."""

import sys
from concurrent.futures import ThreadPoolExecutor

import redis


def plain(port: int) -> None:
    store = redis.Redis("127.0.0.1", port)
    assert store.set("fruit", b"\xff\r\n", ex=600) and store.get("fruit") == b"\xff\r\n"
    assert store.set("fruit", "pear", nx=True) is None
    assert store.pipeline().incr("visits").expire("visits", 600).execute() == [1, True]
    assert store.pipeline(transaction=False).incr("a").incrbyfloat("b", 0.1).execute() == [1, 0.1]
    assert sorted(store.scan_iter("[ab]")) == [b"a", b"b"]
    assert store.info()["loading"] == 0 and store.info("keyspace")["db0"]["keys"] == 4
    assert store.config_get("databases") == {"databases": "1"}
    assert store.command()["get"]["arity"] == 2
    with store.pipeline() as transaction:
        transaction.watch("a")
        doubled = 2 * int(transaction.get("a"))
        transaction.multi()
        assert transaction.set("a", doubled).execute() == [True]
    try:
        store.pipeline().incr("a").incr("b").execute()
    except redis.RedisError as error:
        assert "transaction=False" in str(error), error
    else:
        raise AssertionError("a transaction on two keys was executed")


def tls(port: int, directory: str) -> None:
    store = redis.Redis(
        "127.0.0.1",
        port,
        ssl=True,
        ssl_ca_certs=f"{directory}/ca.pem",
        ssl_certfile=f"{directory}/client.pem",
        ssl_keyfile=f"{directory}/client.key",
        socket_timeout=60,
    )
    assert store.set("fruit", "apple") and store.get("fruit") == b"apple"
    # The client sends all of this before it reads, and the replies do not fit into the socket's buffers.
    pipeline, message = store.pipeline(transaction=False), b"x" * 100_000
    for _ in range(150):
        pipeline.echo(message)
    assert pipeline.execute() == [message] * 150
    # This many connections share the threads of the event loops.
    with ThreadPoolExecutor(24) as threads:
        counts = threads.map(lambda _: store.pipeline().echo(message).incr("n").execute()[1], range(300))
    assert sorted(counts) == list(range(1, 301))


def django(port: int) -> None:
    from django.conf import settings
    from django.core.cache import cache

    backend = "django.core.cache.backends.redis.RedisCache"
    settings.configure(CACHES={"default": {"BACKEND": backend, "LOCATION": f"redis://127.0.0.1:{port}"}})
    cache.set("user", {"name": "Ada"})
    assert cache.get("user") == {"name": "Ada"} and not cache.add("user", 1)
    assert cache.get_or_set("count", 1) == 1 and cache.incr("count", 4) == 5 and cache.decr("count") == 4
    assert cache.touch("count", 600) and cache.touch("count", None) and cache.has_key("count")
    assert cache.get_many(["count", "nothing"]) == {"count": 4}
    assert cache.delete("count")
    cache.delete_many(["count", "nothing"])
    cache.clear()
    assert cache.get("user") is None


if __name__ == "__main__":
    if sys.argv[2] == "tls":
        tls(int(sys.argv[1]), sys.argv[3])
    else:
        {"plain": plain, "django": django}[sys.argv[2]](int(sys.argv[1]))
