"""The child process of the leak test, which publishes or consumes until it is killed.

It reads its instructions as JSON from standard input, because the database URL contains a password.
It writes a journal line only after an operation has returned, so every line records a commit.
"""

from __future__ import annotations

import json
import logging
import os
import random
import sys
from pathlib import Path
from typing import Any

from restante.errors import OutcomeUnknown, Overloaded, StaleClaim
from restante.inbox.events.publication import Publication
from restante.inbox.leasing.settle import Ack, Release
from restante.inbox.publishing.publish import publish
from restante.models.accounts import PrincipalKind
from restante.permissions.principal import CachedProject, Principal
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from restante_server.leak_test.inbox_checks import TEST_FAILURE
from restante_server.leak_test.sandbox import AGENT_SCOPES, PROJECT, SERVICE_SCOPES, SandboxInbox
from restante_server.leak_test.schema_checks import DeletionMonitor

BUSY_SECONDS = 5
LEASE_SECONDS = 1
POISON_ATTEMPTS = 2
POISON_INTERVAL = 20
ORDERING_KEYS = 3


class Journal:
    """A file of JSON lines. Each line is one write, so that it survives SIGKILL."""

    def __init__(self, file: Path) -> None:
        self._file = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)

    def write(self, **fields: Any) -> None:
        """Append one line."""
        os.write(self._file, json.dumps(fields).encode() + b"\n")


def read_journal(file: Path) -> list[dict[str, Any]]:
    """Return the entries of a journal, ignoring an incomplete last line."""
    text = file.read_text() if file.exists() else ""
    return [json.loads(line) for line in text.splitlines(keepends=True) if line.endswith("\n")]


def silence_retry_logs() -> None:
    """Stop logging transaction retries, because these processes are meant to contend for locks."""
    logging.getLogger("restante.storage").addFilter(
        lambda record: getattr(record, "tag", None) != "retry"
    )


def main() -> None:
    """Publish the requested number of events, or consume events until killed."""
    silence_retry_logs()
    config = json.load(sys.stdin)
    engine = make_engine(config["url"], busy_seconds=BUSY_SECONDS)
    deletions = DeletionMonitor(engine)
    journal = Journal(Path(config["journal"]))
    project = CachedProject(bytes.fromhex(config["project_id"]), PROJECT)
    tenant_id = bytes.fromhex(config["tenant_id"])
    ids, projects = [bytes.fromhex(i) for i in config["agent_ids"]], {PROJECT: project}
    service_id = bytes.fromhex(config["service_id"])
    service = Principal(
        tenant_id, PrincipalKind.SERVICE, service_id, "publisher", SERVICE_SCOPES, projects
    )
    agent = Principal(tenant_id, PrincipalKind.AGENT, ids[0], "agent", AGENT_SCOPES, projects)
    rng = random.Random(config["seed"])  # noqa: S311 - It only generates test data.
    inbox = SandboxInbox(Database(engine), service, agent)
    if config["role"] == "publish":
        _publish(inbox, journal, config, ids)
    else:
        _consume(inbox, journal, rng)
    for statement in deletions.violations:
        journal.write(deleted=statement)


def build_publication(name: str, number: int, recipients: list[bytes]) -> Publication:
    """Build a publisher's nth publication. It is identical on every retry."""
    poison = number % POISON_INTERVAL == POISON_INTERVAL - 1
    key = None if poison or number % 2 else f"{name}-{number // 2 % ORDERING_KEYS}"
    return Publication(
        recipients=tuple(recipients),
        project=PROJECT,
        type="t",
        payload=json.dumps({"by": name, "number": number, "poison": poison}).encode(),
        ordering_key=key,
        idempotency_key=f"{name}-{number}",
        max_attempts=POISON_ATTEMPTS if poison else 100,
        backoff=(0.0, 0.0),
    )


def _publish(
    inbox: SandboxInbox, journal: Journal, config: dict[str, Any], ids: list[bytes]
) -> None:
    number = len(read_journal(Path(config["journal"])))  # Resume after the last commit.
    while number < config["count"]:
        publication = build_publication(config["name"], number, ids)
        try:
            published = inbox.run(lambda s, p=publication: publish(s, inbox.service, [p]))  # type: ignore[misc]  # mypy cannot infer this lambda.
        except (Overloaded, OutcomeUnknown):
            continue  # Retry with the same idempotency key.
        acknowledged = [[p.event_id.hex(), p.sequence_number] for p in published]
        journal.write(number=number, made=acknowledged, existing=published[0].existing)
        number += 1


def _consume(inbox: SandboxInbox, journal: Journal, rng: random.Random) -> None:
    while True:
        try:
            for event in inbox.claim(limit=rng.randint(1, 6), lease_seconds=LEASE_SECONDS):
                _settle_randomly(inbox, journal, rng, event)
        except (Overloaded, OutcomeUnknown):
            continue


def _settle_randomly(inbox: SandboxInbox, journal: Journal, rng: random.Random, event: Any) -> None:
    settlement: Ack | Release = Ack(event.id, event.generation)
    if event.fields["payload"]["poison"] or rng.random() < 0.03:
        settlement = Release(event.id, event.generation, 0.0, TEST_FAILURE)
    elif rng.random() < 0.03:
        settlement = Release(event.id, event.generation)
    try:
        inbox.settle(settlement)
    except StaleClaim:
        return
    if isinstance(settlement, Ack):
        journal.write(event_id=event.id.hex(), generation=event.generation)


if __name__ == "__main__":
    main()
