"""How far each incarnation of a database has leapt, kept in the instance folder: no backup can know.

Two restores of one backup would else land on the same numbers, and a claim of the first would settle
in the second. The file is a list of lineages, each `{incarnation id: leaps from the first of them}`.
"""

from __future__ import annotations

import json
from pathlib import Path

from restante.storage.instance import write_private

FILE = "restores.json"


class Lineage:
    """The incarnations that are akin to the one of a restored backup."""

    def __init__(self, folder: Path, restored_id: str) -> None:
        self._file = folder / FILE
        known: list[dict[str, int]] = (
            json.loads(self._file.read_text()) if self._file.exists() else []
        )
        self._others = [one for one in known if restored_id not in one]
        self._own = next((one for one in known if restored_id in one), {restored_id: 0})
        self._beyond = max(self._own.values()) + 1
        self.leaps = self._beyond - self._own[restored_id]
        """So many take the backup beyond all of them."""

    def note(self, begun_id: str) -> None:
        """Remember the incarnation that has begun after these leaps."""
        own = {**self._own, begun_id: self._beyond}
        write_private(self._file, json.dumps([*self._others, own]) + "\n")
