"""Restore a backup, and check that clients notice it and that every feature still works.

Run `python -m tests.simulations.chaos.restoring mariadb`. It fails if a reader silently continues past the
restore, if a claim from before the restore can still be settled, or if a page, route or job fails.
"""

from __future__ import annotations

import argparse
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.end_to_end.acceptance.seeds import say
from tests.simulations.chaos.restored_features import drill_features
from tests.simulations.run_folder import run_folder
from tests.support.databases.servers import start
from tests.support.deployment import Deployment
from tests.support.programs.unavailable import Unavailable
from tests.support.serving import LiveServer, RestanteCommand

BEFORE, LOST, AFTER = 6, 5, 12
"""Events before the backup, in the time that is lost, and after it: more than were lost."""


@dataclass(frozen=True, slots=True)
class RestorableDatabase:
    """A database, and the steps that back it up and restore it."""

    url: str
    keep: Callable[[], object]
    put_back: Callable[[], None]


@contextmanager
def place(backend: str, folder: Path) -> Iterator[RestorableDatabase]:
    """Yield a database with empty tables, or raise Unavailable."""
    kept, settings = folder / "kept", {"RESTANTE_INSTANCE": str(folder / "instance")}
    if backend == "sqlite":
        url = f"sqlite:///{folder / 'instance' / 'mail.db'}"
        command = RestanteCommand(url, settings=settings)
        command.upgrade()

        def restore_after_disk_loss() -> None:
            shutil.rmtree(folder / "instance")
            command.text("db", "restore", str(kept))

        yield RestorableDatabase(
            url, lambda: command.text("db", "backup", str(kept)), restore_after_disk_loss
        )
        return
    server = start(backend, folder / backend)
    data = server.folder / "data"

    def keep() -> None:
        server.stop()
        shutil.copytree(data, kept)
        server.launch()

    def put_back() -> None:
        server.stop()
        shutil.rmtree(data)
        shutil.copytree(kept, data)
        server.launch()
        command.text("db", "restored")

    try:
        url = server.create_database("restante")
        command = RestanteCommand(url, settings=settings)
        command.upgrade()
        yield RestorableDatabase(url, keep, put_back)
    finally:
        server.kill()


@dataclass
class CursorReader:
    """Reads an inbox by cursor only. `gone` counts its 410 responses."""

    deployment: Deployment
    cursor: int
    gone: int = 0

    def read(self) -> list[str]:
        """Return the IDs of all unread events."""
        seen: list[str] = []
        while True:
            response = self.deployment.agent.get(f"A/inbox?after_cursor={self.cursor}&limit=3")
            status, told = response.status_code, response.json
            if status == 410:
                assert told["state_url"], told
                self.gone += 1
                self.cursor = self.deployment.agent.get("A/state").json["cursor"]
                continue
            assert status == 200, told
            seen += [event["event_id"] for event in told["events"]]
            self.cursor = told["next_cursor"]
            if not told["has_more"]:
                return seen


def drill(backend: str, folder: Path) -> None:
    """Run the restore drill on a new database."""
    with place(backend, folder) as here:
        with serve_and_stop(here, folder) as server:
            deployment = Deployment(server)
            for number in range(BEFORE):
                deployment.publish(payload={"n": number})
            early, held = (
                CursorReader(deployment, 0),
                deployment.agent.claim(limit=1, lease_seconds=3_000)[0],
            )
            assert len(early.read()) == BEFORE
            if backend == "sqlite":  # Its backup works while the server runs.
                here.keep()
        if backend != "sqlite":
            here.keep()
        with serve_and_stop(here, folder) as server:
            deployment.renew_tokens(server)
            lost = [deployment.publish(payload={"lost": number}) for number in range(LOST)]
            late = CursorReader(deployment, BEFORE)
            assert late.read() == [event["event_id"] for event in lost]
            lost_claim = deployment.agent.claim(limit=1, lease_seconds=3_000)[0]
        here.put_back()
        with serve_and_stop(here, folder) as server:
            deployment.renew_tokens(server)
            new = [deployment.publish(payload={"new": n}) for n in range(AFTER)]
            _go_on(
                deployment,
                [early, late, CursorReader(deployment, 0), CursorReader(deployment, BEFORE - 1)],
            )
            _settle_nothing_of_then(deployment, held, lost_claim)
            after = [deployment.publish()["event_id"] for _ in range(2)]
            for reader in (early, late):
                assert reader.read() == after
            taken = {event["event_id"] for event in deployment.agent.claim(limit=100)}
            assert {event["event_id"] for event in new} <= taken
            assert min(event["sequence_number"] for event in new) > BEFORE + LOST


def drill_full_tenant(backend: str, folder: Path) -> None:
    """Run `drill_features` on a new database."""
    with place(backend, folder) as here:

        def back_up_and_restore() -> None:
            here.keep()
            here.put_back()

        drill_features(here.url, folder, back_up_and_restore)


@contextmanager
def serve_and_stop(here: RestorableDatabase, folder: Path) -> Iterator[LiveServer]:
    """Run the server, and stop it gracefully afterwards."""
    with LiveServer.in_folder(folder, here.url) as server:
        yield server
        server.stop()


def _go_on(deployment: Deployment, readers: list[CursorReader]) -> None:
    """Check that each reader gets exactly one 410. Missed events remain claimable."""
    for reader in readers:
        before = reader.cursor
        assert reader.read() == [], (
            f"A reader at cursor {before} received events from after the restore instead of a 410."
        )
        assert reader.gone == 1, before


def _settle_nothing_of_then(deployment: Deployment, *claims: dict[str, Any]) -> None:
    for claim in claims:
        order = {"claim_generation": claim["claim_generation"]}
        response = deployment.agent.post(f"A/inbox/{claim['event_id']}/ack", order)
        assert (response.status_code, response.json["type"]) in (
            (409, "/problems/stale-claim"),
            (404, "/problems/not-found"),
        ), response.text


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.simulations.chaos.restoring", description=__doc__
    )
    parser.add_argument(
        "backend", choices=["sqlite", "mariadb", "mysql"], help="database to test on"
    )
    args = parser.parse_args()
    say(f"Testing a restore from backup on {args.backend}.")
    try:
        for run in (drill, drill_full_tenant):
            with run_folder("restore") as folder:
                run(args.backend, folder)
    except Unavailable as error:
        sys.exit(f"Cannot run the restore drill. {error}")
    say(
        "Passed: every reader got a 410, old claims were rejected, no sequence number was "
        "reused, and every page, route and job worked."
    )


if __name__ == "__main__":
    main()
