"""Prints how evenly keys are spread over 3, 10 and 50 nodes. A load of 1.00 is exactly an equal share."""

from __future__ import annotations

from collections import Counter
from statistics import median

from thrifty_p2p import Ring

NETWORKS = 25
KEYS = 1000  # the number of keys per node


def loads(ring: Ring, choices: int) -> list[float]:
    """Assigns each key to the least loaded of its first `choices` owners, and returns each node's load."""
    counts: Counter[str] = Counter()
    for key in range(KEYS * len(ring.nodes)):
        counts[min(ring.owners(f"file{key}", choices), key=counts.__getitem__)] += 1
    return [counts[node] / KEYS for node in ring.nodes]


if __name__ == "__main__":
    print("nodes  smallest  largest  largest, worst network  largest, less loaded of two")
    for size in (3, 10, 50):
        rings = [Ring(f"10.0.{net}.{host + 1}:9900" for host in range(size)) for net in range(NETWORKS)]
        one, two = ([loads(ring, choices) for ring in rings] for choices in (1, 2))
        smallest, largest, of_two = median(map(min, one)), list(map(max, one)), median(map(max, two))
        print(f"{size:5}{smallest:10.2f}{median(largest):9.2f}{max(largest):24.2f}{of_two:29.2f}")
