#!/bin/sh
# Starts a store of some nodes on this host, each with a page, and stops it at ctrl-C.
# Usage: examples/network.sh [NODES]   by default 3. Needs `cargo build --bins`.
# The nodes listen at the free ports from 9900 on, or from FIRST_PORT, and show themselves at the port 80 higher:
# the first one at http://127.0.0.1:9980/. PROGRAMS names another folder of the programs.
set -eu
nodes=${1:-3}
programs=${PROGRAMS:-$(dirname "$0")/../target/debug}
ids=
stop() {
    trap - INT TERM EXIT
    # Each node hands its keys over, so the last one is left with all of them.
    for id in $ids; do kill "$id" 2>/dev/null || true; done
    wait
}
trap stop INT TERM EXIT

# Starts a node and waits until it serves. Fails if one of its ports is in use.
start() {
    : >"$log"
    "$programs/storeserver" --port "$port" --advertise 127.0.0.1 --http "$http" "$peer" 2>>"$log" &
    running=$ids ids="$ids $!"
    until grep -q 'Starting the server' "$log"; do
        if ! kill -0 $! 2>/dev/null; then
            ids=$running
            grep -q 'is in use' "$log" || { cat "$log" >&2; exit 1; }
            rm "$log"
            return 1
        fi
        sleep 0.2
    done
}

logs=$(mktemp -d "${TMPDIR:-/tmp}/store.XXXXXX")
port=${FIRST_PORT:-9900} peer=--bootstrap first=
while [ "$nodes" -gt 0 ]; do
    http=$((port + 80)) log=$logs/$port.log
    if start; then
        echo "127.0.0.1:$port is shown at http://127.0.0.1:$http/ and logs to $log"
        first=${first:-127.0.0.1:$port}
        peer=--host=$first nodes=$((nodes - 1))
    fi
    port=$((port + 1))
done
"$programs/storeprimer" -h "$first"
echo "ctrl-C stops all"
wait
