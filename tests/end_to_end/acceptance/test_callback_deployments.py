"""Both SDKs' receivers behind a real Caddy and a real nginx, with each kind of trouble.

Each test expects a row of the table in docs/how-to/deliver-events-to-a-webhook.md. In the list of
attempts, `failed` uses no attempt of the event, and `refused` uses one.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from restante.audit.entries import IN_PROCESS
from restante.errors import ChallengeFailed
from tests.end_to_end.acceptance.callback_site import Site
from tests.support.databases.per_worker import TestDatabase
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.sqlite_only,
    pytest.mark.timeout(600),
    pytest.mark.parametrize("proxy", ["caddy", "nginx"]),
    pytest.mark.parametrize("sdk", ["python", "javascript"]),
]

DELIVERED = ("delivered", 200)


@pytest.fixture
def site(database: TestDatabase, tmp_path: Path, proxy: str, sdk: str) -> Iterator[Site]:
    with ExitStack() as stack:
        site = Site(database, tmp_path, stack, proxy, sdk)
        site.start_receiver()
        site.start_job()
        yield site


def test_event_that_crashes_the_receiver_is_quarantined_and_the_others_complete(site: Site) -> None:
    site.start_proxy()
    site.register()
    (site.folder / "hold").touch()
    site.publish(1, b'{"crashes": true}', ordering_key="k", max_attempts=1)
    site.publish(1, ordering_key="k")
    site.publish(2, b'{"seconds": 1}', max_attempts=2)
    wait_until(lambda: len(site.list_runs()) == 3, "three handlers to run")
    (site.folder / "hold").unlink()
    for expected in (("pending", 0), ("quarantined", 1)):
        wait_until(lambda: not site.receiver.is_running(), "the receiver to crash")
        site.wait_for_pause()
        assert site.list_states()[0] == expected
        site.start_receiver()
    assert site.wait_for_endings() == ["quarantined", *["completed"] * 3]


def test_restart_during_requests_uses_no_attempt(site: Site) -> None:
    site.start_proxy()
    site.register()
    (site.folder / "hold").touch()
    site.publish(3, max_attempts=1)
    wait_until(lambda: len(site.list_runs()) == 3, "three handlers to run")
    site.stop_receiver()
    site.wait_for_pause()
    (site.folder / "hold").unlink()
    site.start_receiver()
    assert site.wait_for_endings() == ["completed"] * 3
    assert site.list_attempts() == [("failed", 502)] * 3 + [DELIVERED] * 3


def test_wrong_secret_pauses_the_callback_and_uses_no_attempt(site: Site) -> None:
    site.start_proxy()
    site.register()
    site.stop_receiver()
    site.start_receiver(secret="x" * 32)
    site.publish(3, max_attempts=1)
    site.wait_for_pause()
    assert site.load_callback().challenge_reason == "signature"
    site.stop_receiver()
    site.start_receiver()
    assert site.wait_for_endings() == ["completed"] * 3
    assert site.list_attempts() == [("failed", 401)] * 3 + [DELIVERED] * 3


def test_maintenance_page_with_503_slows_the_callback_without_a_challenge(site: Site) -> None:
    site.start_proxy()
    site.register()
    (site.folder / "maintenance-503").touch()
    site.publish(3, max_attempts=1)
    wait_until(lambda: len(site.list_attempts()) >= 3, "each event to fail")
    callback = site.load_callback()
    assert (callback.is_paused, callback.challenge_reason) == (False, None)
    assert callback.request_limit < callback.max_in_flight
    (site.folder / "maintenance-503").unlink()
    assert site.wait_for_endings() == ["completed"] * 3
    assert set(site.list_attempts()) == {("failed", 503), DELIVERED}


def test_maintenance_page_with_200_gets_no_event_after_a_failed_challenge(site: Site) -> None:
    site.start_proxy()
    site.register()
    (site.folder / "maintenance-200").touch()
    challenger = site.dispatcher.sender.challenger
    with pytest.raises(ChallengeFailed):
        challenger.rechallenge(site.inbox.agent, site.callback.id, audit=IN_PROCESS)
    site.publish(3, max_attempts=1)
    wait_until(lambda: site.load_callback().failures > 1, "another challenge to fail")
    assert site.list_attempts() == []
    (site.folder / "maintenance-200").unlink()
    assert site.wait_for_endings() == ["completed"] * 3
    assert sorted(site.list_runs()) == [1, 2, 3]


@pytest.mark.long_simulation(reason="The rate limit spreads the events over about a minute.")
def test_rate_limit_uses_no_attempt_and_gets_no_challenge(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Chance decides which of two requests is refused, and an event's delay grows with each refusal.
    monkeypatch.setattr("restante.callbacks.delivery.pacing.MAX_DELAY_SECONDS", 10)
    # Caddy has no rate limit without a plugin, but it can limit the number of open requests.
    # Without max_fails, version 2.6 would then refuse every request.
    site.start_proxy(caddy="unhealthy_request_count 1\nmax_fails 1", nginx="limit_req zone=hooks;")
    site.register()
    site.publish(20, b'{"seconds": 0.1}', max_attempts=1)
    assert site.wait_for_endings() == ["completed"] * 20
    assert set(site.list_attempts()) == {("failed", 503), DELIVERED}
    assert site.load_callback().challenged_at == site.callback.challenged_at


@pytest.mark.long_simulation(reason="The ordering key waits for the callback's real timeout.")
def test_gateway_timeout_uses_an_attempt_and_holds_only_its_ordering_key(site: Site) -> None:
    site.start_proxy(
        caddy="transport http {\nresponse_header_timeout 3s\n}", nginx="proxy_read_timeout 3s;"
    )
    site.register(timeout_seconds=15)
    site.publish(1, b'{"seconds": 60}', ordering_key="k", max_attempts=1)
    site.publish(1, ordering_key="k")
    wait_until(site.list_attempts, "the gateway to give up")
    site.publish(1)
    assert site.wait_for_endings() == ["quarantined", "completed", "completed"]
    assert site.list_attempts() == [("refused", 504), DELIVERED, DELIVERED]
    assert site.list_runs() == [1, 3, 2]
