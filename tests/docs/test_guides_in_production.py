"""The programs of the first guides run unchanged on a server from `restante init`.

That server requires signatures, and its project has another name than the demo's.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.docs.checkout import follow, serve_production
from tests.docs.programs import prepare_blocks
from tests.support.paths import ROOT

GUIDES = [
    "sdk/python/README.md",
    "sdk/js/README.md",
    "docs/how-to/write-an-agent.md",
    "docs/how-to/run-long-tasks.md",
    "docs/how-to/ask-a-person.md",
    "docs/how-to/schedule-recurring-events.md",
    "docs/how-to/publish-with-an-outbox.md",
]
# The new project sorts before the first one.
ADD_PROJECT = """
    restante project create another
    restante agent grant demo-agent agent:another:{read,claim,publish,memory}
"""


def build_case(guide: str, projects: int) -> object:
    """Return a guide's test case. CI follows the Python SDK's README with two projects."""
    opt_out = pytest.mark.long_simulation(reason="plays a whole guide on a new server")
    return pytest.param(
        guide, projects, marks=() if (guide, projects) == (GUIDES[0], 2) else opt_out
    )


@pytest.mark.timeout(400)
@pytest.mark.parametrize(
    ("guide", "projects"), [build_case(guide, count) for guide in GUIDES for count in (1, 2)]
)
def test_guide_prints_the_same_as_on_the_demo(guide: str, projects: int, tmp_path: Path) -> None:
    page_blocks = prepare_blocks(ROOT / guide, tmp_path)
    with serve_production(tmp_path) as checkout:
        if projects == 2:
            checkout.run(ADD_PROJECT)
        follow(checkout, page_blocks)
