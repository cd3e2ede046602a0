"""`python -m thrifty_p2p` runs a location node."""

from .service import main

main()
