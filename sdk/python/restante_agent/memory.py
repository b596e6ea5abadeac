"""A local copy of an agent's memory, and the requests that keep it up to date."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from restante_agent._internal.process_state import ProcessLock
from restante_agent.client import AsyncApi, AsyncClient, BlockingAdapter, Client, run_blocking
from restante_agent.errors import NotFound, RevisionGone
from restante_agent.types import MemoryChanges, MemoryEntry, State

PAGE_SIZE = 1_000
MAX_SYNC_ATTEMPTS = 3


class MemoryView:
    """A thread-safe cache of an agent's memory, with the highest version seen of each key.

    `catch_up` updates it from the server. To see your own write at once, pass it to `take`:

    >>> view.take([client.memory.put("k", 1)])
    """

    def __init__(self) -> None:
        self._lock = ProcessLock()
        self._entries: dict[tuple[str, str], MemoryEntry] = {}
        self._epoch = ""
        self._revision: int | None = None

    @property
    def revision(self) -> int | None:
        """The revision up to which the view is complete, or None before the first update."""
        return self._revision

    def get(self, project: str, key: str) -> MemoryEntry | None:
        """Return the entry for a key, or None if the key does not exist."""
        with self._lock:
            entry = self._entries.get((project, key))
        return None if entry is None or entry.deleted else entry

    def values(self, project: str) -> dict[str, Any]:
        """Return a project's values by key."""
        with self._lock:
            return {
                key: entry.value
                for (entry_project, key), entry in self._entries.items()
                if entry_project == project and not entry.deleted
            }

    def entries(self) -> tuple[MemoryEntry, ...]:
        """Return all entries that are not deleted."""
        with self._lock:
            return tuple(entry for entry in self._entries.values() if not entry.deleted)

    def take(self, entries: Iterable[MemoryEntry]) -> None:
        """Merge entries in any order. The higher version of each key wins."""
        with self._lock:
            self._merge(entries)

    def go_on(self, changes: MemoryChanges) -> None:
        """Merge a page of changes that was read after `revision`, and advance the revision."""
        with self._lock:
            self._merge(changes.entries)
            self._revision = max(self._revision or 0, changes.memory_revision)

    def replace(self, state: State) -> None:
        """Replace the contents with a state that holds the memory of all its pages.

        Entries that are newer than the state are kept, unless the epoch has changed.
        """
        revision = state.memory_revision or 0
        with self._lock:
            # Before the first snapshot, the view holds only this process's own writes.
            kept = self._entries if self._epoch in ("", state.epoch) else {}
            self._entries = {key: entry for key, entry in kept.items() if entry.version > revision}
            self._merge(state.memory)
            self._epoch, self._revision = state.epoch, revision

    def _merge(self, entries: Iterable[MemoryEntry]) -> None:
        for entry in entries:
            if entry.raw and "value" not in entry.raw and not entry.deleted:
                continue  # A writer without read access gets no value in the response.
            known = self._entries.get((entry.project, entry.key))
            if known is None or known.version < entry.version:
                self._entries[entry.project, entry.key] = entry


def catch_up(client: Client, view: MemoryView) -> None:
    """Apply all changes since the last call to `view`. The first call loads the whole memory.

    Raises:
        RevisionGone: The server discarded the changes three times before they could be read.

    """
    run_blocking(sync_view(BlockingAdapter(client), view))


async def catch_up_async(client: AsyncClient, view: MemoryView) -> None:
    """Update `view` like `catch_up`, with an async client. It raises the same errors."""
    await sync_view(client, view)


async def sync_view(client: AsyncApi, view: MemoryView) -> None:
    """Apply the pending changes to `view`, and reload the state if its revision is too old."""
    if view.revision is None:
        view.replace(await fetch_state(client))
    attempts = 0
    while True:
        try:
            changes = await client.memory.list(view.revision, limit=PAGE_SIZE)
        except RevisionGone:
            attempts += 1
            if attempts == MAX_SYNC_ATTEMPTS:
                raise
            view.replace(await fetch_state(client))
            continue
        view.go_on(changes)
        if not changes.has_more:
            return


async def fetch_state(client: AsyncApi, url: str | None = None) -> State:
    """Return the first page of the state, with the newest memory entries of all pages."""
    first = page = await client.inbox.state(url)
    entries = list(page.memory)
    while page.next_page_token is not None:
        page = await client.inbox.state(page_token=page.next_page_token)
        entries += page.memory
    newest = {(e.project, e.key): e for e in sorted(entries, key=lambda entry: entry.version)}
    return replace(first, memory=tuple(newest.values()), next_page_token=None)


async def fetch_consistent_state(client: AsyncApi, url: str | None = None) -> State:
    """Return the whole state, including the memory writes made while its pages were read."""
    state = await fetch_state(client, url)
    if state.memory_revision is None:
        return state
    view = MemoryView()
    view.replace(state)
    try:
        await sync_view(client, view)
    except NotFound:  # The server has no memory API.
        return state
    return replace(state, memory=view.entries(), memory_revision=view.revision)
