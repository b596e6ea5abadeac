"""Equal long polls share an empty result."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from restante.notifications.polls import MAX_CONCURRENT_ATTEMPTS, PollGroup


@pytest.mark.parametrize("is_held_back", [False, True])
def test_empty_result_is_shared_unless_events_were_held_back(*, is_held_back: bool) -> None:
    group, result = PollGroup(), SimpleNamespace(empty=True, is_held_back=is_held_back)
    group.size = MAX_CONCURRENT_ATTEMPTS + 1
    group.attempt(lambda: result, notified_at=0)
    assert group.attempt(lambda: result, notified_at=0) is (result if is_held_back else None)
