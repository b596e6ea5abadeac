"""The results that `listen` saves, so that a retry runs neither the handler nor the question."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from pathlib import Path
from threading import Event, Thread
from typing import Literal

from restante_agent.api_types.leases import ClaimedEvent
from restante_agent.cli.questions import cancel_question, get_question_key
from restante_agent.cli.record_store import RecordStore, hash_json
from restante_agent.client import Client
from restante_agent.errors import NotFound, RestanteError
from restante_agent.messages import NO_RETRY
from restante_agent.protocol.calls.requests import generate_key

log = logging.getLogger("restante_agent")

QUESTION_TYPE = "result.confirmation"
CLEAN_SECONDS = 300
EXIT_SECONDS = 5


@dataclass(frozen=True, slots=True)
class SavedResult:
    """A result as JSON text, a person's decision about it, and the key for asking that person."""

    text: str
    decision: Literal["accept", "decline"] | None = None
    idempotency_key: str = field(default_factory=generate_key)


class ResultStore:
    """Keeps each result in a private file until its event has ended."""

    def __init__(self, directory: Path, client: Client) -> None:
        self.records = RecordStore(directory)
        self._client = client.with_options(retry=NO_RETRY)

    def get(self, event: ClaimedEvent) -> SavedResult | None:
        record = self.records.get(event.event_id)
        return SavedResult(**record["result"]) if record.get("content") == _hash(event) else None

    def put(self, event: ClaimedEvent, result: SavedResult) -> None:
        record = {"event_id": event.event_id, "content": _hash(event), "result": asdict(result)}
        self.records.put(event.event_id, record)

    def delete(self, event_id: str) -> None:
        """Cancel an event's open question and delete its result, unless the server is unreachable."""
        key = get_question_key(QUESTION_TYPE, event_id)
        if cancel_question(self._client, self.records.get(key)):
            self.records.delete(key)
            self.records.delete(event_id)

    def clean(self) -> None:
        """Delete the results and questions of events that have ended, perhaps without a listener."""
        try:
            self.records.prune()
            for record in self.records:
                if "event_id" in record and self._has_ended(record["event_id"]):
                    self.delete(record["event_id"])
        except (OSError, RestanteError) as error:
            log.info("Cannot delete the saved results of ended events now: %s", error)

    @contextmanager
    def cleaning(self) -> Iterator[None]:
        """Call `clean` at the start of the block, at intervals, and at its end."""
        has_ended = Event()

        def repeat() -> None:
            self.clean()
            while not has_ended.wait(CLEAN_SECONDS):
                self.clean()
            self.clean()

        thread = Thread(target=repeat, daemon=True)
        thread.start()
        try:
            yield
        finally:
            has_ended.set()
            thread.join(EXIT_SECONDS)

    def _has_ended(self, event_id: str) -> bool:
        try:
            status = self._client.event(event_id).status
        except NotFound:
            return True
        if status in ("cancelled", "expired"):
            log.warning(
                "Dropping the result of an ended event status=%s event_id=%s", status, event_id
            )
        return status in ("completed", "cancelled", "expired")


def _hash(event: ClaimedEvent) -> str:
    return hash_json([event.project, event.type, event.payload])
