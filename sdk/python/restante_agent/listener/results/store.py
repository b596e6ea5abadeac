"""The results that `listen` saves, so that a retry does not run the handler again."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import Event, Thread

from restante_agent._internal.logs import log
from restante_agent.client import Client
from restante_agent.errors import NotFound, RestanteError
from restante_agent.listener.record_store import RecordStore, hash_json
from restante_agent.types import ClaimedEvent

CLEAN_SECONDS = 300
EXIT_SECONDS = 5


class ResultStore:
    """Keeps each result's JSON text in a private file until its event has ended."""

    def __init__(self, directory: Path, client: Client) -> None:
        self.records = RecordStore(directory)
        self._client = client.with_options(max_retries=0)

    def get(self, event: ClaimedEvent) -> str | None:
        record = self.records.get(event.event_id)
        return record["result"]["text"] if record.get("content") == _hash(event) else None

    def put(self, event: ClaimedEvent, text: str) -> None:
        record = {"event_id": event.event_id, "content": _hash(event), "result": {"text": text}}
        self.records.put(event.event_id, record)

    def delete(self, event_id: str) -> None:
        self.records.delete(event_id)

    def clean(self) -> None:
        """Delete the results of events that have ended, perhaps without a listener."""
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
            status = self._client.events.get(event_id).status
        except NotFound:
            return True
        if status in ("cancelled", "expired"):
            log.info(
                "Dropping the result of an ended event status=%s event_id=%s", status, event_id
            )
        return status in ("completed", "cancelled", "expired")


def _hash(event: ClaimedEvent) -> str:
    return hash_json([event.project, event.type, event.payload])
