"""Deliver to a real gunicorn, directly and behind a real Caddy."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from restante.callbacks.registration.rechallenge import challenge_due
from tests.blueprints.support.callbacks import dispatch_once
from tests.end_to_end.acceptance.callback_site import Site
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import pass_time

pytestmark = [pytest.mark.sqlite_only, pytest.mark.timeout(600)]


@pytest.fixture(params=[None, "caddy"], ids=["direct", "caddy"])
def site(database: TestDatabase, tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Site]:
    with ExitStack() as stack:
        site = Site(database, tmp_path, stack, request.param, "python")
        site.start_proxy()
        yield site


def test_endpoint_that_is_down_for_a_weekend_loses_no_attempt(site: Site) -> None:
    site.register()
    site.publish(15, max_attempts=1)
    for _ in range(75):
        dispatch_once(site.dispatcher)
        challenge_due(site.dispatcher.sender.challenger, limit=1)
        pass_time(site.inbox.database, 3_600)
    assert site.list_states() == [("pending", 0)] * 15
    assert site.list_attempts() in ([("failed", None)] * 10, [("failed", 502)] * 10)
    site.start_receiver(threads=1)
    site.start_job()
    assert site.wait_for_endings() == ["completed"] * 15


@pytest.mark.long_simulation(reason="The handlers really work for a minute.")
def test_one_synchronous_worker_finishes_its_backlog_except_the_event_that_kills_it(
    site: Site,
) -> None:
    site.register(timeout_seconds=3)
    site.start_receiver(threads=1)
    site.publish(15, b'{"seconds": 1}')
    site.publish(1, b'{"kills_worker": true}')
    site.publish(15, b'{"seconds": 1}')
    site.start_job()
    assert site.wait_for_endings() == ["completed"] * 15 + ["quarantined"] + ["completed"] * 15


def test_event_that_kills_the_worker_on_a_kept_connection_runs_once_for_its_attempt(
    site: Site,
) -> None:
    site.register(max_in_flight=1)
    site.start_receiver(threads=2)
    site.publish(2)
    site.publish(1, b'{"kills_worker": true}', max_attempts=1)
    site.publish(2)
    site.start_job()
    assert site.wait_for_endings() == ["completed"] * 2 + ["quarantined"] + ["completed"] * 2
    assert site.list_runs() == [1, 2, 3, 4, 5]


def test_request_that_has_expired_in_the_queue_does_not_start(site: Site) -> None:
    site.register(timeout_seconds=3)
    site.start_receiver(threads=1)
    (site.folder / "hold").touch()
    site.publish(3, max_attempts=1)
    site.start_job()
    site.wait_for_pause()
    (site.folder / "hold").unlink()
    site.publish(1)
    statuses = site.wait_for_endings()
    assert len(site.list_runs()) == 1 + statuses.count("completed")
