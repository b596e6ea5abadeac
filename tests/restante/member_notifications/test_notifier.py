"""Test when members are notified, and what the messages contain."""

from __future__ import annotations

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from unittest.mock import Mock

import pytest
from sqlalchemy import update

from restante.accounts.suspension import save_status
from restante.accounts.tenants import load_tenant
from restante.member_notifications import items, notifier
from restante.member_notifications.channels import find_channel
from restante.member_notifications.history import MAX_WAITS
from restante.member_notifications.messages import build_message
from restante.member_notifications.notifier import MemberNotifier
from restante.members.accounts import deactivate_member
from restante.models.accounts import TenantStatus
from restante.models.members import MemberChannel
from restante.models.types import not_null
from restante.operations.clock_repair import reset_column
from restante.operations.reencrypt import ENCRYPTED_COLUMNS, reencrypt_batch
from restante.reporting.alerts.alert import Problem
from restante.reporting.inboxes.reasons import REASON_TEXTS
from restante.storage.clock import database_now
from restante_server.jobs.member_notifications import MemberNotificationJob
from tests.restante.member_notifications.receiver import URL
from tests.restante.member_notifications.team import CONSOLE, ONE_ALERT, ONE_QUESTION, Team
from tests.support.factories import pass_time
from tests.support.serving import SECRET_KEY
from tests.support.waiting import wait_until

pytestmark = pytest.mark.quick


def test_burst_that_straddles_checks_causes_one_message(team: Team) -> None:
    for count in (1, 30, 19):
        team.ask(count)
        team.run(1, seconds=5)
        team.restart()
    team.run(5)
    assert team.receiver.titles == ["50 questions are waiting"]
    assert team.receiver.bodies == [
        f"Open questions: 50 in approvals\nTenant: {team.member.tenant_name}\n{CONSOLE}/questions"
    ]


def test_message_about_one_question_links_to_it_without_its_title(team: Team) -> None:
    question = team.questions.publish(title="Raise the prices")
    team.run()
    link = f"{CONSOLE}/questions/evt_{question.event_id.hex()}"
    assert team.receiver.titles == ["1 question is waiting"]
    assert team.receiver.bodies == [
        f"Open questions: 1 in approvals\nTenant: {team.member.tenant_name}\n{link}"
    ]


def test_endless_burst_is_reported(team: Team) -> None:
    for _ in range(MAX_WAITS + 1):
        team.ask()
        team.run(1, seconds=5)
    assert len(team.receiver.requests) == 1


def test_new_question_is_reported_even_if_the_count_is_unchanged(team: Team) -> None:
    first = team.questions.publish()
    team.run()
    team.questions.cancel(first.event_id)
    for _ in range(2):
        team.ask()
        team.run()
    assert team.receiver.titles == [ONE_QUESTION, ONE_QUESTION, "2 questions are waiting"]


def test_new_question_behind_a_long_queue_is_reported(team: Team) -> None:
    for count in (items.MAX_QUESTIONS + 5, 1):
        team.ask(count)
        team.run()
    assert team.receiver.titles == ["500+ questions are waiting"] * 2


def test_next_message_waits_a_minute_even_after_the_url_changes(team: Team) -> None:
    team.notifier.send(team.start_attempt())
    earliest = not_null(team.channel.attempted_at) + timedelta(minutes=1)
    assert team.channel.due_at >= earliest
    team.save(team.member, f"{URL}-2")
    assert team.channel.due_at >= earliest


def test_only_one_of_several_processes_gets_the_message(team: Team) -> None:
    team.ask()
    team.run(1)
    pass_time(team.database, 5)
    copies = [MemberNotifier(team.database, team.receiver.egress, [], CONSOLE) for _ in range(3)]
    with ThreadPoolExecutor() as threads:
        attempts = list(threads.map(lambda copy: copy.check(team.member), copies))
    assert attempts.count(None) == 2


def test_one_reminder_is_sent_before_a_question_expires(team: Team) -> None:
    team.questions.publish(expires_at=team.database.run(database_now) + timedelta(hours=8))
    team.run(6, seconds=3_600)
    assert team.receiver.titles == [ONE_QUESTION]
    team.run(14, seconds=600)
    assert team.receiver.titles == [ONE_QUESTION, "1 question expires soon"]


def test_event_that_always_fails_causes_one_message(team: Team) -> None:
    team.worker.publish(type="secret.type")
    for delay in (5, 50, 480, 3_600):
        team.worker.fail(team.worker.take_one(), delay=delay)
        team.run(4, seconds=delay / 4)
    assert team.receiver.requests == []
    team.worker.fail(team.worker.take_one())
    team.run(5, seconds=3_600)
    assert team.receiver.titles == [ONE_ALERT]
    assert team.receiver.bodies[0].splitlines() == [
        "Events quarantined: reviewer",
        f"Tenant: {team.member.tenant_name}",
        f"{CONSOLE}/overview?needs=all",
    ]


def test_each_cause_is_reported_once_whatever_its_rank(team: Team) -> None:
    for reason in ("red", "green", "blue", "black", "red", "green"):
        team.quarantine(reason)
        team.run(2, seconds=86_400)
    assert team.receiver.titles == [ONE_ALERT] * 4


def test_problem_that_returns_soon_is_reported_after_15_minutes(team: Team) -> None:
    event_id = team.quarantine()
    team.run()
    team.worker.discard(event_id)
    team.run(4)
    team.quarantine()
    team.run(8)
    assert team.receiver.titles == [ONE_ALERT]
    team.run(6)
    assert team.receiver.titles == [ONE_ALERT] * 2


def test_new_wordings_of_an_error_cause_few_messages(team: Team) -> None:
    for city in [
        "Oslo",
        "Lima",
        "Rome",
        "Bern",
        "Riga",
        "Doha",
        "Baku",
        "Kyiv",
        "Suva",
        "Apia",
        "Male",
        "Juba",
        "Lome",
        "Dili",
        "Nuuk",
    ]:
        team.quarantine(f"No warehouse in {city}")
        team.run(2)
    assert team.receiver.titles == [ONE_ALERT] * 2
    team.run(2, seconds=1_800)
    team.run(2)
    assert team.receiver.titles == [ONE_ALERT] * 3


def test_history_of_an_earlier_release_is_kept(team: Team) -> None:
    question = team.questions.publish()
    reported = {f"Open questions:{question.event_id.hex()}": None, "offline:agt_1": 1.0}
    history = json.dumps({"reported": reported, "pending": [], "waits": 0}).encode()
    team.database.run(lambda s: s.execute(update(MemberChannel).values(history=history)))
    team.run()
    assert team.receiver.titles == []


def test_failed_message_is_retried_with_backoff(team: Team) -> None:
    team.receiver.status = 503
    team.notifier.send(team.start_attempt())
    for minutes in (1, 2, 4, 8, 15, 15):
        assert team.channel.due_at - not_null(team.channel.result_at) == timedelta(minutes=minutes)
        team.run(1, seconds=minutes * 60)
    team.receiver.status = 200
    team.run(seconds=900)
    assert team.receiver.titles == [ONE_QUESTION] * 8
    assert (team.channel.error, team.channel.failures) == (None, 0)


def test_crash_before_the_request_loses_no_message(team: Team) -> None:
    team.start_attempt()
    team.restart()
    team.run()
    assert team.receiver.titles == [ONE_QUESTION]


def test_result_for_a_replaced_url_is_ignored(team: Team) -> None:
    attempt = team.start_attempt()
    pass_time(team.database, 1)
    team.save(team.member, f"{URL}-2")
    team.notifier.send(attempt)
    assert team.channel.result_at is None


def test_hanging_receiver_delays_no_other_member_and_holds_no_lock(team: Team) -> None:
    is_hanging, may_end = threading.Event(), threading.Event()

    def hang(request: str) -> None:
        if "/secret-topic " in request:
            is_hanging.set()
            may_end.wait()

    def check_other() -> bool:
        pass_time(team.database, 5)
        return bool(team.receiver.requests)

    team.receiver.on_request = hang
    team.quarantine()
    team.run(1)
    pass_time(team.database, 5)
    job = MemberNotificationJob(team.notifier)
    job.pause_seconds = 0.02
    job.start()
    try:
        wait_until(is_hanging.is_set, "the first request")
        team.save(team.member)
        team.add_member("other@example.com", f"{URL}-2")
        wait_until(check_other, "the other member's message")
    finally:
        may_end.set()
        job.stop()


def test_failing_check_does_not_stop_other_tenants(
    team: Team, monkeypatch: pytest.MonkeyPatch
) -> None:
    teams = [team, Team(team.database)]
    monkeypatch.setattr(notifier, "list_alert_items", Mock(side_effect=[KeyError, []]))
    assert MemberNotificationJob(team.notifier).run_once()["failed"] == 1
    assert all(each.channel.due_at > each.channel.saved_at for each in teams)


def test_members_share_alerts_but_not_questions_or_tenants(
    team: Team, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(notifier, "ALERT_INTERVAL", timedelta(hours=1))
    monkeypatch.setattr(notifier, "list_alert_items", load := Mock(wraps=items.list_alert_items))
    team.add_member("other@example.com")
    Team(team.database)
    team.ask()
    team.quarantine()
    team.run()
    assert sorted(team.receiver.titles) == [ONE_ALERT, f"{ONE_QUESTION}, {ONE_ALERT}"]
    assert load.call_count == 2


def test_disabled_member_gets_nothing(team: Team) -> None:
    team.quarantine()
    team.database.run(lambda s: deactivate_member(s, team.tenant.id, team.member.id))
    assert team.database.run(lambda s: find_channel(s, team.member.id)) is None
    team.save(team.member)  # A request that was already in progress.
    team.run()
    assert team.receiver.requests == []


def test_suspended_tenant_gets_nothing_until_it_is_resumed(team: Team) -> None:
    team.ask()
    for status, titles in ((TenantStatus.SUSPENDED, []), (TenantStatus.ACTIVE, [ONE_QUESTION])):
        team.database.run(lambda s, new=status: save_status(s, load_tenant(s, team.tenant.id), new))
        team.run()
        assert team.receiver.titles == titles


def test_names_cannot_mention_anyone_in_slack(team: Team) -> None:
    team.questions.set_limits(name="<!channel> & @here é")
    team.save(team.member, message_format="slack")
    team.notifier.send(team.start_attempt())
    text = json.loads(team.receiver.bodies[0])["text"]
    assert text.splitlines()[1] == "Open questions: 1 in &lt;!channel&gt; &amp; @\u200bhere é"


def test_longest_message_fits_in_ntfy() -> None:
    name = "\N{POSTBOX}" * 180
    warning = "An event expires within an hour."
    labels = [
        f"Events overdue ({warning} {text.sentence} {text.remedy})"
        for text in REASON_TEXTS.values()
    ]
    labels.sort(key=len, reverse=True)
    found = [Problem(label, str(n), name=f"{name}{n}") for label in labels for n in range(20)]
    message = build_message(Mock(tenant_name=name), found, {item.key for item in found}, CONSOLE)
    assert len("\n".join([*message.lines, message.link]).encode()) < 4_096


def test_new_secret_key_works_after_reencryption(team: Team) -> None:
    team.restart("new-key")
    team.notifier.send(team.start_attempt())
    assert team.channel.error == "The server's secret key has changed. Save the URL again."
    (column,) = (item for item in ENCRYPTED_COLUMNS if item.column.table is MemberChannel.__table__)
    team.database.run(lambda s: reencrypt_batch(s, column, secret_keys=["new-key", SECRET_KEY]))
    team.run()
    assert team.receiver.titles == [ONE_QUESTION]


def test_checks_resume_after_the_clock_was_ahead(team: Team) -> None:
    team.run(1, seconds=86_400)
    pass_time(team.database, -86_400)
    team.database.run(lambda s: reset_column(s, MemberChannel.due_at))
    team.quarantine()
    team.run()
    assert team.receiver.titles == [ONE_ALERT]
