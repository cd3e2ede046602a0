"""Re-exports `thrifty_p2p.service` for scripts that import from this directory. Run it to start a node."""

from thrifty_p2p.address import location_of, name_of
from thrifty_p2p.service import FAILURES, Node, calling, main, options, serve

__all__ = ["FAILURES", "Node", "calling", "location_of", "name_of", "options", "serve"]

if __name__ == "__main__":
    main()
