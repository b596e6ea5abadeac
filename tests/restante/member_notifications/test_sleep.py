"""Test that a sleeping agent causes a message only when a person must act."""

from __future__ import annotations

import time
from datetime import timedelta

import pytest

from restante.notifications.presence import Activity, write_claims, write_presence
from restante.storage.clock import database_now
from tests.restante.member_notifications.team import ONE_ALERT, ONE_QUESTION, Team
from tests.support.factories import pass_time

HOUR = 3600


def wait(team: Team, seconds: float) -> None:
    """Let time pass, then send any message that is due."""
    pass_time(team.database, seconds - 20)
    team.worker.run_due()
    team.run(2, seconds=10)


def see_agent(team: Team, activity: Activity = Activity.REQUEST) -> None:
    team.database.run(lambda s: write_presence(s, [team.worker.id], activity))
    if activity is Activity.REQUEST:
        team.database.run(lambda s: write_claims(s, {team.worker.id: time.monotonic()}))


def stay_awake(team: Team) -> None:
    for _ in range(2):
        see_agent(team)
        wait(team, 300)


@pytest.mark.parametrize("max_attempts", [1, 5])
def test_night_of_dark_wakes_sends_only_the_question(team: Team, max_attempts: int) -> None:
    team.worker.publish(max_attempts=max_attempts)
    team.worker.take_one()
    team.worker.publish()
    team.ask()
    for _ in range(16):  # Every wake is too short to resume the event, and leaves a stream open.
        see_agent(team)
        wait(team, 540)
        see_agent(team, Activity.STREAM)
        wait(team, 360)
    assert team.receiver.titles == [ONE_QUESTION]
    wait(team, 69 * HOUR)
    (_, message) = team.receiver.bodies
    assert "Events overdue (No worker is connected. Start a worker, or wake" in message
    assert ("Events quarantined" in message) == (max_attempts == 1)


def test_quarantine_that_an_awake_agent_does_not_undo_is_reported_once(team: Team) -> None:
    team.worker.publish(max_attempts=1)
    team.worker.take_one()
    for titles in ([], [ONE_ALERT]):
        for _ in range(3):
            see_agent(team)
            wait(team, HOUR)
        assert team.receiver.titles == titles
        stay_awake(team)
        wait(team, HOUR)
        assert team.receiver.titles == [ONE_ALERT]


@pytest.mark.parametrize(("hours", "titles"), [(3, []), (24, []), (30, [ONE_ALERT])])
def test_coming_expiry_is_reported_for_an_event_that_has_waited_a_day(
    team: Team, hours: int, titles: list[str]
) -> None:
    team.worker.publish(expires_at=team.database.run(database_now) + timedelta(hours=hours))
    wait(team, (hours - 1.5) * HOUR)
    assert team.receiver.titles == []
    wait(team, HOUR)
    assert team.receiver.titles == titles
    assert all("An event expires within an hour." in body for body in team.receiver.bodies)
