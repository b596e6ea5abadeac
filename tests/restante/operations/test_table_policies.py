"""Walk the schema, and check that every table is pruned or says why not."""

from __future__ import annotations

from collections import defaultdict

import pytest
from sqlalchemy import Table, func, select

from restante.models import metadata
from restante.models.inbox import ArchivedEvent, EventFailure, EventHistory, InboxEvent
from restante.models.policies import POLICIES, NotPruned, PrunedBy
from restante.notifications import tailer
from restante_server.jobs.runtime import make_maintenance_jobs
from tests.restante.callbacks.fakes import Hooks
from tests.restante.operations.full_tenant import dump, make_full_tenant
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import pass_time
from tests.support.paths import ROOT

pytestmark = pytest.mark.quick

REFERENCE = ROOT / "docs" / "reference" / "data-retention.md"
TABLES_BY_ROW = {
    "Events in an inbox": "agent_inbox event_content event_step queue_entry blocked_event supersede_key",
    "Payloads": "kept_payload",
    "Delayed events and timers": "scheduled_event lease_entry timer_entry",
    "Archived events": "archived_event",
    "Errors": "event_failure event_run event_history lease_lapse event_correlation event_copy",
    "Who answered": "answer",
    "Bulk jobs": "bulk_job bulk_job_item",
    "Assignments": "assignment assignment_event assignment_routing",
    "Sticky keys of assignments": "assignment_sticky",
    "Agent memory": "memory_entry",
    "Room posts": "room_post",
    "Rooms": "room",
    "A2A tasks": "a2a_task a2a_entry a2a_message",
    "Callback delivery attempts": "callback_attempt callback",
    "Idempotency keys": "idempotency_key publication_key",
    "Response excerpts of failed": "callback_response",
    "An outbox relay's last": "relay_report",
    "Claim IDs": "claim_record",
    "Unsent forms": (
        "used_challenge oidc_transaction form_draft subscribe_ticket "
        "used_assertion revoked_token signature_nonce"
    ),
    "Sessions": "member_session sign_in_link device_authorization authorization_code refresh_token",
    "OAuth clients": "oauth_client",
    "Device and browser logins": "refresh_family",
    "Credentials": "credential",
    "Replaced secrets and server": "callback_secret source_secret server_key",
    "Counters for rate limits": "failed_attempt callback_challenge callback_host",
    "Notifications and the records": "notification open_stream node",
    "The last commit": "commit_mark",
    "Metric samples": "sample",
    "The console's charts": "tenant_history inbox_history",
    "The audit log": "audit_entry audit_chain",
    "Configuration": "tenant project granted_scope answerer member_channel member passkey schedule source",
    "Agents and services": "principal",
    "The hash and counters": "ordering_key",
    "Current state": (
        "inbox inbox_outage inbox_progress arrival_mark presence agent_refusal "
        "agent_memory room_member source_count database_epoch"
    ),
}
"""The first words of each row in the reference, and the tables whose data that row describes."""
COUNTS = select(*(select(func.count()).select_from(t).scalar_subquery() for t in POLICIES))


def count_rows(database: TestDatabase) -> dict[Table, int]:
    counts = database.run(lambda session: session.execute(COUNTS).one())
    return dict(zip(POLICIES, counts, strict=True))


def test_every_table_has_a_job_that_prunes_it_or_a_reason() -> None:
    assert {table.name for table in metadata.sorted_tables if table not in POLICIES} == set()
    for policy in POLICIES.values():
        assert isinstance(policy.pruning, PrunedBy) or len(policy.pruning.reason.split()) >= 5


def test_every_table_is_in_the_reference() -> None:
    page = REFERENCE.read_text()
    assert [row for row in TABLES_BY_ROW if f"\n| {row}" not in page] == []
    listed = {table for tables in TABLES_BY_ROW.values() for table in tables.split()}
    names = {table.name.removeprefix("restante_") for table in POLICIES}
    assert names == listed, (
        f"Describe each table in {REFERENCE.name}, and list it in TABLES_BY_ROW."
    )


def test_a_table_that_refers_to_a_tenants_data_has_an_owner() -> None:
    parents = {owner.parent.name for policy in POLICIES.values() for owner in policy.owners}
    references = parents | {"recipient_id", "agent_id"}
    for table, policy in POLICIES.items():
        if not policy.owners and table.name != "restante_tenant":
            assert references.isdisjoint(table.c.keys()), table.name


def test_the_job_that_a_policy_names_deletes_the_tables_rows(
    database: TestDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tailer, "RETENTION_SECONDS", 0)  # It does not use the database's clock.
    full = make_full_tenant(database, "pruned")
    for table, policy in POLICIES.items():
        if not isinstance(policy.pruning, NotPruned):
            full.fill(table)
    jobs = [job for job in make_maintenance_jobs(database) if job.name in set(PrunedBy)]
    deleted_by: dict[Table, set[str]] = defaultdict(set)
    before = count_rows(database)
    for _ in range(3):
        pass_time(database, days=400)
        for job in jobs:
            job.run_once()
            after = count_rows(database)
            for table in POLICIES:
                if after[table] < before[table]:
                    deleted_by[table].add(job.name)
            before = after
    assert {
        table.name: deleted_by[table]
        for table, policy in POLICIES.items()
        if isinstance(policy.pruning, PrunedBy) and policy.pruning not in deleted_by[table]
    } == {}
    for table in (InboxEvent.__table__, EventFailure.__table__, EventHistory.__table__):
        query = select(table.c.event_id)
        left = database.run(lambda s, query=query: set(s.scalars(query)))
        assert left == {full.quarantined_id}, table.name


def test_jobs_leave_a_suspended_tenant_alone_until_it_is_resumed(database: TestDatabase) -> None:
    full = make_full_tenant(database, "suspended")
    full.set_suspended(suspended=True)
    before = dump(database)
    pass_time(database, days=400)
    jobs = make_maintenance_jobs(database)
    for _ in range(2):
        results = {job.name: job.run_once() for job in jobs}
        Hooks(database).pass_once()
    after = dump(database)
    frozen = [
        ArchivedEvent.__table__,
        *(table for table, policy in POLICIES.items() if policy.suspends),
    ]
    # Deadlines still pass: the scheduled event has entered its inbox.
    changed = {table.name for table in frozen if after[table] != before[table]}
    assert changed == {"restante_inbox"}
    assert len(after[InboxEvent.__table__]) == len(before[InboxEvent.__table__]) + 1
    assert [name for name, result in results.items() if result.get("more")] == []
    full.set_suspended(suspended=False)
    assert next(job for job in jobs if job.name == "retention").run_once()["pruned"] == 1
