"""`Reader`: paging, the saved position and recovery."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from restante_agent import Reader, Unreachable
from restante_agent.errors import Overloaded
from tests.sdk.python.fake_inbox import FakeInbox
from tests.sdk.python.fake_responses import Reply, problem
from tests.sdk.python.fake_server import ConnectionBroken, make_client
from tests.support.clock import FakeClock

pytestmark = pytest.mark.quick


def make_reader(inbox: FakeInbox, clock: FakeClock, path: Path, **options: Any) -> Reader:
    client = make_client(inbox, clock)
    return Reader(client, state_dir=path, limit=3, _sleep=clock.sleep, **options)


def numbers(reader: Reader) -> list[int]:
    return [e.payload["n"] for page in reader.pages(follow=False) for e in page.events]


def test_each_page_is_read_once_across_runs(
    inbox: FakeInbox, clock: FakeClock, tmp_path: Path
) -> None:
    for _ in range(7):
        inbox.publish()
    assert numbers(make_reader(inbox, clock, tmp_path)) == [1, 2, 3, 4, 5, 6, 7]
    assert numbers(make_reader(inbox, clock, tmp_path)) == []
    inbox.publish()
    assert numbers(make_reader(inbox, clock, tmp_path)) == [8]
    assert numbers(make_reader(inbox, clock, tmp_path, name="another")) == list(range(1, 9))


def test_unfinished_page_is_read_again(inbox: FakeInbox, clock: FakeClock, tmp_path: Path) -> None:
    for _ in range(5):
        inbox.publish()
    pages = make_reader(inbox, clock, tmp_path).pages(follow=False)
    assert [e.payload["n"] for e in next(pages).events] == [1, 2, 3]
    assert [e.payload["n"] for e in next(pages).events] == [4, 5]
    pages.close()  # Simulate a crash during the second page.
    assert numbers(make_reader(inbox, clock, tmp_path)) == [4, 5]


@pytest.mark.parametrize("has_state", [True, False])
def test_cursor_gone_moves_the_saved_position(
    inbox: FakeInbox, clock: FakeClock, tmp_path: Path, *, has_state: bool
) -> None:
    recovered = []
    inbox.publish()
    numbers(make_reader(inbox, clock, tmp_path))
    inbox.has_state, inbox.epoch = has_state, "ep_2"
    reader = make_reader(
        inbox, clock, tmp_path, recovery=lambda gone, state: recovered.append((gone, state))
    )
    assert numbers(reader) == []
    ((gone, state),) = recovered
    assert (gone.epoch, state is not None) == ("ep_2", has_state)
    inbox.publish()
    assert numbers(make_reader(inbox, clock, tmp_path)) == [2]
    assert inbox.count("/state") == 1


def test_follow_outlasts_an_outage(inbox: FakeInbox, clock: FakeClock, tmp_path: Path) -> None:
    inbox.publish()
    left = [20]

    def before(method: str, path: str, body: Any) -> Reply | None:
        if path.endswith("/inbox") and left[0]:
            left[0] -= 1
            if left[0] % 2:
                raise ConnectionBroken
            return problem(503, "overloaded", retry_after=4)
        return None

    inbox.before = before
    page = next(make_reader(inbox, clock, tmp_path).pages())
    assert [e.payload["n"] for e in page.events] == [1]
    assert all(0 <= seconds <= 60 for seconds in clock.slept)
    left[0] = 20
    with pytest.raises((Unreachable, Overloaded)):
        numbers(make_reader(inbox, clock, tmp_path / "other"))
