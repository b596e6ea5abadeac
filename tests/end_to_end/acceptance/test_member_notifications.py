"""Test members' notifications with two real servers and a real ntfy server."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from sqlalchemy import update

from restante.egress.policy import Policy, parse_allowlist
from restante.member_notifications.channels import save_channel
from restante.models.members import MemberChannel
from restante.storage.engine import make_engine
from tests.restante.member_notifications.team import Team
from tests.support.databases.per_worker import TestDatabase
from tests.support.programs.ntfy import run_ntfy
from tests.support.serving import SECRET_KEY, Serve, scratch
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long_simulation(reason="plays 50 questions on two servers")


@pytest.fixture
def database(backend: str, migrated_database_url: str) -> Iterator[TestDatabase]:
    engine = make_engine(migrated_database_url)
    yield TestDatabase(backend, migrated_database_url, engine)
    engine.dispose()


def skip_to_next_check(team: Team) -> None:
    """Make the member's check due, and wait until a server has run it. No attempt may be running."""
    past = team.channel.saved_at
    team.database.run(lambda s: s.execute(update(MemberChannel).values(due_at=past)))
    wait_until(lambda: team.channel.due_at != past, "the next check")


@pytest.mark.servers_only
def test_fifty_questions_cause_one_message_with_two_servers(
    database: TestDatabase, serve: Serve, tmp_path: Path
) -> None:
    team = Team(database)
    team.questions.set_limits(name="approvals-é")
    with run_ntfy(tmp_path) as ntfy:
        policy = Policy(allowlist=parse_allowlist(ntfy.settings["RESTANTE_EGRESS_ALLOW"]))
        save = partial(save_channel, message_format="ntfy", policy=policy, secret_keys=[SECRET_KEY])
        database.run(lambda s: save(s, team.member, url=ntfy.url, token=ntfy.token))
        # Each server has its own run folder, so both run the maintenance jobs, as on two hosts.
        servers = []
        for name in ("host-a", "host-b"):
            (folder := scratch() / name).mkdir(mode=0o700, exist_ok=True)
            settings = ntfy.settings | {"XDG_RUNTIME_DIR": str(folder)}
            servers.append(serve(database.url, settings=settings))

        team.ask(50)
        wait_until(lambda: team.channel.result_at, "the message", timeout_seconds=120)
        sent = team.channel
        for _ in range(3):
            skip_to_next_check(team)

        assert (sent.error, team.channel.attempted_at) == (None, sent.attempted_at)
        (message,) = ntfy.read_messages()
        assert message["title"] == "Restante: 50 questions are waiting"
        assert message["message"].startswith("Open questions: 50 in approvals-é\n")
        assert message["click"] in [f"{server.url}/questions" for server in servers]
        for server in servers:
            assert server.stop() == 0
            assert ntfy.token not in server.log.read_text()
