"""Runs redis-py against nodes: clients.py FUNCTION ARGUMENT... Most functions take two ports."""

import sys
from concurrent.futures import ThreadPoolExecutor

import redis


def connect(ports, **options):
    return [redis.Redis("127.0.0.1", int(port), **options) for port in ports]


def error_of(call, *arguments):
    try:
        result = call(*arguments)
    except redis.RedisError as error:
        return error
    raise AssertionError(f"{call} returned {result}")


def plain(*ports):
    one, other = connect(ports)
    assert one.set("fruit", b"\xff\r\n", ex=600) and other.get("fruit") == b"\xff\r\n"
    assert other.set("fruit", "pear", nx=True) is None
    assert one.pipeline().incr("visits").expire("visits", 600).execute() == [1, True]
    assert one.pipeline(transaction=False).incr("a").incrbyfloat("b", 0.1).execute() == [1, 0.1]
    assert sorted(other.scan_iter("[ab]")) == [b"a", b"b"]
    assert other.info()["loading"] == 0 and other.info()["db0"]["keys"] == other.dbsize() == 4
    assert one.info("keyspace")["db0"]["keys"] == 4
    assert one.config_get("databases") == {"databases": "16"}
    assert one.command()["get"]["arity"] == 2
    with one.pipeline() as transaction:
        transaction.watch("a")
        doubled = 2 * int(transaction.get("a"))
        transaction.multi()
        assert transaction.set("a", doubled).execute() == [True]


def batches(*ports):
    one, other = connect(ports)
    assert one.pipeline().incr("a").set("b", "x").incr("a").get("b").execute() == [1, True, 2, b"x"]
    assert other.pipeline().mget("a", "b").delete("a", "b").execute() == [[b"2", b"x"], 2]


def refused_watch(*ports):
    store, _ = connect(ports)
    connection = store.client_id()
    with store.pipeline() as transaction:
        # The store reserves this prefix.
        error_of(transaction.watch, "a", "@db-k7q2x9vw4m/1/b")
    # The connection has returned to the pool without an UNWATCH.
    assert store.pipeline().incr("visits").expire("visits", 600).execute() == [1, True]
    assert store.client_id() == connection


def lock(*ports):
    one, other = connect(ports)
    held = one.lock("job", timeout=600)
    assert held.acquire() and not other.lock("job").acquire(blocking=False)
    assert held.extend(600) and other.ttl("job") > 600
    assert held.reacquire() and 0 < other.ttl("job") <= 600
    other.set("job", "the next owner")
    assert isinstance(error_of(held.release), redis.exceptions.LockNotOwnedError)
    assert one.get("job") == b"the next owner"

    def increment(store):
        with store.lock("guard", blocking_timeout=60):
            store.set("count", int(store.get("count") or 0) + 1)

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(increment, [one, other] * 20))
    assert one.get("count") == b"40"


def scripts(*ports):
    one, other = connect(ports)
    add = one.register_script("return redis.call('INCRBY', KEYS[1], ARGV[1])")
    assert add(["n"], [2]) == 2 and add(["n"], [3], client=other) == 5
    assert other.script_flush() and add(["n"], [4], client=other) == 9
    assert add(["n"], [1], client=one.pipeline()).get("n").execute() == [10, b"10"]


def receive(subscriber):
    message = subscriber.get_message(timeout=60)
    return message["type"], message["channel"], message["data"]


def pubsub(*ports):
    for protocol in [2, 3]:
        one, other = connect(ports, protocol=protocol, decode_responses=True)
        subscriber, channel = one.pubsub(), f"news.{protocol}"
        subscriber.subscribe(channel)
        assert receive(subscriber) == ("subscribe", channel, 1)
        assert other.pubsub_numsub(channel) == [(channel, 1)] and other.pubsub_channels() == [channel]
        assert [other.publish(channel, n) for n in range(20)] == [1] * 20
        assert [receive(subscriber) for _ in range(20)] == [("message", channel, str(n)) for n in range(20)]
        subscriber.psubscribe("news.*")
        assert receive(subscriber) == ("psubscribe", "news.*", 2) and other.pubsub_numpat() == 1
        assert other.publish("news.sport", "goal") == 1
        assert receive(subscriber) == ("pmessage", "news.sport", "goal")
        subscriber.unsubscribe()
        subscriber.punsubscribe()
        assert receive(subscriber) == ("unsubscribe", channel, 1)
        assert receive(subscriber) == ("punsubscribe", "news.*", 0)
        assert other.publish(channel, "unheard") == 0


def login(url):
    for protocol in 2, 3:
        store = redis.from_url(url, protocol=protocol)
        with store.lock("shop:lock"):
            assert store.set("shop:a", "1") and store.get("shop:a") == b"1"
        assert isinstance(error_of(store.get, "blog:a"), redis.exceptions.NoPermissionError)


def tls(port, directory):
    store = redis.Redis(
        "127.0.0.1",
        int(port),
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


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
