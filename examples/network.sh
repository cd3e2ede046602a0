#!/bin/sh
# Starts a store cluster on this host, with a status page for each node. Ctrl-C stops it.
# Usage: examples/network.sh [NODES]   The default is 3 nodes. Run `cargo build --bins` first.
#
# The nodes use the first free ports from 9900 (or from FIRST_PORT) upwards. Each node serves its status page
# on its own port plus 80, so the first page is at http://127.0.0.1:9980/.
# Set PROGRAMS to use the commands in another directory.
set -eu
nodes=${1:-3}
programs=${PROGRAMS:-$(dirname "$0")/../target/debug}
ids=
stop() {
    trap - INT TERM EXIT
    # Each node hands its keys over as it leaves, so the last node ends up with all of them.
    for id in $ids; do kill "$id" 2>/dev/null || true; done
    wait
}
trap stop EXIT
trap 'exit 143' TERM
# A script that runs this one stops at Ctrl-C only if this one dies of the signal.
trap 'stop; kill -s INT $$' INT

# Starts a node and waits until it is serving. Returns 1 if one of its ports is in use.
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
        echo "127.0.0.1:$port has its status page at http://127.0.0.1:$http/ and logs to $log"
        first=${first:-127.0.0.1:$port}
        peer=--host=$first nodes=$((nodes - 1))
    fi
    port=$((port + 1))
done
"$programs/storeprimer" -h "$first"
echo "press ctrl-C to stop all nodes"
wait
