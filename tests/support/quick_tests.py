"""The test files that `make test` runs.

Each entry is a folder in `tests/` with the files to run, without `test_` and `.py`. A `*` stands for
all files directly in the folder. Add the main behavior of a new package here, and leave out
exhaustive walks, matrices and repeats.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]

BY_GUARANTEE = {
    "Accepted events are stored.": {
        "blueprints": "api_flow",
        "restante/inbox/publishing": "publish idempotency library",
        "restante/storage": "group_commit full_disk",
        "races": "commit_order",
    },
    "Delivery is at least once.": {"restante/inbox": "timers", "sdk/worker": "loop"},
    "An event is held by only one worker at a time.": {
        "restante": "lifecycle_fence",
        "restante/inbox/leasing": "claim ack renew",
        "races": "claim_claim ack_reclaim",
    },
    "Sleep is not a failure.": {"restante/inbox/leasing": "resume", "blueprints/agents": "resume"},
    "You choose what is ordered.": {"restante/inbox": "ordering_key", "races": "publish_settle"},
    "Failed events are kept.": {
        "restante/inbox": "retries retention",
        "restante/quarantine": "redrive",
    },
}
"""The tests of each guarantee in the README."""

BY_PACKAGE = {
    "architecture": "engine_rules first_use library_imports state_owner",
    "bench": "report results",
    "blueprints": "suspension",
    "blueprints/a2a": "methods",
    "blueprints/admin": "agents audit callbacks grants quarantine sources",
    "blueprints/agents": "ask callback_challenges claim_list ordering_gap results state stream_tickets",
    "blueprints/api_common": "limits long_poll signed_requests",
    "blueprints/console": "all_pages filters flask_extensions markdown",
    "blueprints/console/access": "login_scopes scopes",
    "blueprints/console/inboxes": "list leases waits",
    "blueprints/console/login": "sessions sign_in oidc_tokens",
    "blueprints/console/onboarding": "checklist connect sample_data",
    "blueprints/console/schedules": "schedules",
    "blueprints/console/quarantine": "cause side_effects",
    "blueprints/console/questions": "inboxes",
    "blueprints/console/tenant": "platform",
    "blueprints/mcp": "auth resources",
    "blueprints/mcp/tools": "memory publishing rooms",
    "blueprints/oauth": "access_tokens discovery logins revocation",
    "blueprints/producers": "assignments completion_reports receipts",
    "blueprints/producers/sources": "signatures",
    "blueprints/public": "reference static_files",
    "migrations": "frozen schema",
    "model": "sequences",
    "restante": "crypto errors event_states lifecycle tokens",
    "restante/a2a": "progress",
    "restante/accounts": "administration creation grant_changes redaction",
    "restante/audit": "*",
    "restante/auth": "device_approval key_rotation",
    "restante/members": "members sign_in",
    "restante/auth/signatures": "rfc_vectors",
    "restante/bulk": "progress",
    "blueprints/console/callbacks": "callback_status",
    "blueprints/console/coordination": "rooms",
    "blueprints/console/sources": "source_secrets",
    "restante/coordination": "memory turn",
    "restante/egress": "every_rule exchange url",
    "restante/inbox": "cancel read_page transitions",
    "restante/inbox/leasing": "claim_id exchange reject",
    "restante/member_notifications": "notifier",
    "restante/notifications": "hub notify sweep tailer",
    "restante/operations": "reencrypt restore table_policies",
    "restante/permissions": "*",
    "restante/reporting": "agent_lists event_search inbox_list",
    "restante/reporting/stats": "history",
    "restante/schedules": "*",
    "restante/storage": "database_url failures pagination",
    "restante/storage/mysql": "failover options",
    "restante/callbacks": "challenge circuit_breaker scheduler signing states",
    "restante_server": "config logs metrics streams",
    "restante_server/cli": "command_tree erasure if_missing",
    "restante_server/fairness": "*",
    "restante_server/jobs": "base cleanup heartbeat notifications round_robin",
    "restante_server/serving": "shutdown sockets",
    "sdk": "checks public_interface reader webhook",
    "sdk/auth": "device_flow refresh signing store",
    "sdk/cli": "connect errors",
    "sdk/client": "api_types ask async_client client",
    "sdk/harness": "listen_setup",
    "sdk/mcp": "proxy",
    "sdk/outbox": "failures writer",
    "sdk/service": "commands",
    "sdk/worker": "backoff leases settle",
    "sdk_js": "parity wire_types",
    "support": "tiers",
}
"""Further tests, so that every package has some. `all_pages` requests every console page."""


def list_files(folders: Mapping[str, str]) -> set[Path]:
    """Return the paths that entries such as those of `BY_PACKAGE` stand for."""
    files: set[Path] = set()
    for folder, names in folders.items():
        if names == "*":
            files.update((TESTS / folder).glob("test_*.py"))
        else:
            files.update(TESTS / folder / f"test_{name}.py" for name in names.split())
    return files


FILES = list_files(BY_PACKAGE).union(*map(list_files, BY_GUARANTEE.values()))
