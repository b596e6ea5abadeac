"""Test how the webhook job logs database outages and unexpected errors."""

from __future__ import annotations

import logging
from typing import Any

import pytest

from restante.errors import DatabaseRewound, Overloaded
from restante.webhooks.scheduler import AcquiredLeases
from restante_server.jobs.webhooks import WebhookJob


class Failing:
    """A relay with nothing to deliver, whose challenges fail."""

    database = None

    def __init__(self, error: Exception) -> None:
        self.error = error

    def challenge_due(self, *, limit: int) -> int:
        raise self.error

    def acquire_leases(self, room: Any) -> AcquiredLeases:
        return AcquiredLeases([], has_more=False)


@pytest.mark.parametrize(("error", "whole"), [(Overloaded(), False), (KeyError("x"), True)])
def test_challenge_failure_logs_a_traceback_only_if_unexpected(
    caplog: pytest.LogCaptureFixture, error: Exception, *, whole: bool
) -> None:
    service = WebhookJob(Failing(error))  # type: ignore[arg-type]  # it has what a pass needs
    with caplog.at_level(logging.WARNING, logger="restante.workers"):
        service.run_once()
    service.finish()
    (record,) = caplog.records
    assert (record.verb, record.error) == ("callback_challenges_failed", type(error).__name__)
    assert bool(record.exc_info) is whole


def test_rewound_database_is_not_logged_on_every_pass(caplog: pytest.LogCaptureFixture) -> None:
    service = WebhookJob(Failing(DatabaseRewound()))  # type: ignore[arg-type]  # It is a test double.
    service.run_once()
    service.finish()
    assert not caplog.records
