"""Deletes what is only kept for a while: spent keys, records of claims, rings, samples, past work, posts."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import timedelta
from functools import partial

from restante.auth.oauth.refresh_tokens import prune_families
from restante.coordination.assignments import ASSIGNMENTS, prune_assignments
from restante.inbox.publishing import supersede
from restante.inbox.read_marks import prune_marks
from restante.inbox.retention import prune_with_retention
from restante.notifications.registry import forget_nodes
from restante.notifications.tailer import RingPruner
from restante.operations.self_test import prune_self_tests
from restante.storage.prune import ROWS, prune
from restante.storage.tables.accounts import (
    credential,
    form_draft,
    oidc_transaction,
    operator_session,
    server_key,
    sign_in_link,
)
from restante.storage.tables.auth import (
    device_authorization,
    refresh_token,
    revoked_token,
    signature_nonce,
    signing_key,
    used_assertion,
)
from restante.storage.tables.coordination import assignment_sticky, room_post
from restante.storage.tables.inbox import (
    claim_record,
    idempotency_key,
    publication_key,
    unread_escalation,
)
from restante.storage.tables.notifications import subscribe_ticket
from restante.storage.tables.quarantine import triage_job
from restante.storage.tables.stats import inbox_history, sample, tenant_history
from restante.storage.tables.webhooks import (
    callback_attempt,
    callback_challenge,
    callback_host,
    callback_secret,
)
from restante.storage.transaction import Database
from restante.storage.types import TABLE_PREFIX
from restante_server.jobs.base import Service

KEPT = (
    (idempotency_key.c.expires_at, timedelta(0)),
    (publication_key.c.expires_at, timedelta(0)),
    # a claim lasts a day at most; whoever repeats it later learns that it is spent, for a while
    (claim_record.c.created_at, timedelta(days=2)),
    (signature_nonce.c.expires_at, timedelta(0)),
    # what ended is of no more use to anybody
    (signing_key.c.expires_at, timedelta(days=1)),
    (signing_key.c.revoked_at, timedelta(days=1)),
    (credential.c.expires_at, timedelta(days=1)),
    (used_assertion.c.expires_at, timedelta(0)),
    (revoked_token.c.expires_at, timedelta(0)),
    (server_key.c.verifies_until, timedelta(0)),
    (subscribe_ticket.c.expires_at, timedelta(0)),
    (oidc_transaction.c.expires_at, timedelta(0)),
    (operator_session.c.expires_at, timedelta(0)),
    (form_draft.c.expires_at, timedelta(0)),
    # until then the late are told that it is over, and that a spent one was spent
    (device_authorization.c.expires_at, timedelta(days=1)),
    (sign_in_link.c.expires_at, timedelta(days=1)),
    (refresh_token.c.expires_at, timedelta(days=1)),
    (sample.c.sampled_at, timedelta(days=3)),
    (tenant_history.c.expires_at, timedelta(0)),
    (inbox_history.c.expires_at, timedelta(0)),
    (triage_job.c.finished_at, timedelta(days=30)),
    (callback_secret.c.signs_until, timedelta(0)),
    (callback_challenge.c.sent_at, timedelta(days=1)),
    (callback_host.c.challenged_at, timedelta(days=1)),
    (unread_escalation.c.created_at, timedelta(days=30)),
    # whoever has the work of its key next is chosen anew
    (assignment_sticky.c.last_used_at, timedelta(days=90)),
)

AS_EVENTS = (callback_attempt.c.at, room_post.c.created_at)
"""As long as events are kept."""


class Pruner(Service):
    """One bounded batch of each kind a pass."""

    name = "pruner"
    pause_seconds = 10.0

    def __init__(self, database: Database) -> None:
        super().__init__()
        self._database = database
        self._rings = RingPruner()

    def run_once(self) -> Mapping[str, int]:
        did: dict[str, int] = {}
        for column, kept in KEPT:
            name = column.table.name.removeprefix(TABLE_PREFIX)
            pruned = self._database.run(partial(prune, column=column, kept=kept))
            did[name] = did.get(name, 0) + pruned
        for column in AS_EVENTS:
            did[column.table.name.removeprefix(TABLE_PREFIX)] = self._database.run(
                partial(prune_with_retention, column=column)
            )
        did["supersede_key"] = self._database.run(partial(supersede.prune, limit=ROWS))
        did["read_mark"] = self._database.run(prune_marks)
        did["refresh_family"] = self._database.run(prune_families)
        assignments = did["assignment"] = self._database.run(prune_assignments)
        did["notification"] = self._database.run(self._rings.run)
        did["self_test"] = self._database.run(prune_self_tests)
        did["node"] = self._database.run(forget_nodes)
        did["more"] = int(max(did.values()) >= ROWS or assignments >= ASSIGNMENTS)
        return did
