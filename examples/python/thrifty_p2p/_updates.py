"""Executes updates: increments, touches, and writes that keep the expiry."""

from __future__ import annotations

import time

from ._connection import Connection, now
from ._errors import RefusalKind, Refused
from ._router import Router
from .gen.diststore import ttypes

RESTART_PAUSES = (0.01, 0.04, 0.16, 0.64)  # seconds before an update that was rolled back is started again


def execute(router: Router, update: ttypes.Update, deadline: float) -> ttypes.WriteResult:
    """Executes an update. If a failover rolls it back, it has had no effect and is started again."""

    def send(node: Connection, _: list[ttypes.Write]) -> list[ttypes.WriteResult]:
        return list(node.stub.update_many([update]))

    for pause in RESTART_PAUSES:
        try:
            return router.write([update.request], send)[0]
        except Refused as e:
            if e.kind is not RefusalKind.ABORTED or now() >= deadline:
                raise
        time.sleep(pause)
        update.request.id = None
    return router.write([update.request], send)[0]
