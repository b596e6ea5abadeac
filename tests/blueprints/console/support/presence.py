"""Do the work of the background job that stores presence and refusals."""

from __future__ import annotations

from unittest.mock import patch

from restante.notifications import presence
from restante_server.jobs import passes
from tests.support.jobs import make_job
from tests.support.world import World


def save_presence(world: World) -> None:
    """Write everything that the server has buffered, without the usual interval."""
    with patch.object(presence, "WRITE_INTERVAL_SECONDS", 0):
        passes.save_presence(make_job("cleanup", world.state.database), world.state.presence)
