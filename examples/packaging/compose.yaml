# Three store nodes on one Docker host, with a password and without TLS. Run these commands in this directory:
#
#   export STORE_PASSWORD=$(openssl rand -hex 16) # keep it, because every later command needs it too
#   docker compose up --wait
#   docker compose exec store1 storestatus
#
# Give a Redis client the Sentinels store1:26381, store2:26382 and store3:26383, the master name "store", and the
# password for the master. If the client runs on the host, export STORE_HOST=127.0.0.1 first, and use that address.
#
# The password protects the Redis ports. The Thrift ports serve all keys without it, and so accept only the three nodes.
# To let in other containers, export THRIFTY_TRUST with their network.
name: store

# No node may depend on another with `depends_on`, because none is healthy until the others run.
x-node: &node
  build:
    context: ../..
    dockerfile: examples/packaging/Containerfile
  # The image's entry point wants to be told an address. Here the node finds its address on the Compose network.
  entrypoint:
    - storeserver
    - --data=/data
    - --wait-for-peers
    - --cluster-size=3
    - --max-memory=512mb
    - --http=9980
    - --redis-sentinel=store
  environment:
    THRIFTY_PEER: store1,store2,store3
    THRIFTY_TRUST: ${THRIFTY_TRUST:-}
    THRIFTY_REDIS_PASSWORD: ${STORE_PASSWORD:?choose a password for the Redis clients}
  healthcheck:
    # The image has no curl.
    test:
      - CMD
      - bash
      - -c
      - exec 3<>/dev/tcp/127.0.0.1/9980 && printf 'GET /servingz HTTP/1.0\r\n\r\n' >&3 && grep '^HTTP/1.1 200' <&3
    interval: 2s
    timeout: 5s
    start_period: 10m
  restart: unless-stopped
  # A node hands its keys over before it exits.
  stop_grace_period: 10m

services:
  store1:
    <<: *node
    command: ["--redis=0.0.0.0:6381", "--redis-advertise=${STORE_HOST:-store1}:6381", "--redis-sentinel-port=26381"]
    ports: ["127.0.0.1:26381:26381", "127.0.0.1:6381:6381"]
    volumes: ["data1:/data"]
  store2:
    <<: *node
    command: ["--redis=0.0.0.0:6382", "--redis-advertise=${STORE_HOST:-store2}:6382", "--redis-sentinel-port=26382"]
    ports: ["127.0.0.1:26382:26382", "127.0.0.1:6382:6382"]
    volumes: ["data2:/data"]
  store3:
    <<: *node
    command: ["--redis=0.0.0.0:6383", "--redis-advertise=${STORE_HOST:-store3}:6383", "--redis-sentinel-port=26383"]
    ports: ["127.0.0.1:26383:26383", "127.0.0.1:6383:6383"]
    volumes: ["data3:/data"]

volumes:
  data1:
  data2:
  data3:
