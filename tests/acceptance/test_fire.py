from __future__ import annotations

from pathlib import Path

import pytest

from tests.acceptance.fire import SHORT, burn
from tests.acceptance.fire_ledger import audit
from tests.acceptance.seeds import new_seed, say
from tests.acceptance.system import system


@pytest.mark.servers_only
@pytest.mark.timeout(400)
def test_published_events_are_settled_once_despite_kills(backend: str, tmp_path: Path) -> None:
    """`make acceptance` runs the same with 10,000 events."""
    seed = new_seed()
    with system(backend, tmp_path, seed=seed) as one:
        say(audit(burn(one, SHORT, seed=seed, say=say)))
