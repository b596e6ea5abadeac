"""An agent that answers its own comments in the real Gitea is stopped."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest
from werkzeug.serving import make_server

from tests.blueprints.support.events import try_settle
from tests.blueprints.support.sources import SECRET, create_sender
from tests.support.databases.per_worker import TestDatabase
from tests.support.programs.gitea import API, run_gitea
from tests.support.world import open_world, verbs

pytestmark = pytest.mark.long_simulation(reason="lets a comment loop run on Gitea until it stops")


@pytest.mark.timeout(400)
@pytest.mark.usefixtures("stopped_clock")
def test_comment_loop_ends_in_quarantine(database: TestDatabase, tmp_path: Path) -> None:
    def comment(user: str) -> None:
        gitea.call("POST", f"{API}/issues/1/comments", user, body="Any news?")
        server.handle_request()

    with ExitStack() as stack:
        gitea = stack.enter_context(run_gitea(tmp_path / "gitea"))
        world = stack.enter_context(open_world(database.url, {}))
        server = stack.enter_context(make_server("127.0.0.1", 0, world.app))
        agent = world.agent("acme", "alice", verbs("main"))
        url = f"http://127.0.0.1:{server.port}/in/{create_sender(world, 'gitea').source_id}"
        webhook = {"url": url, "secret": SECRET, "content_type": "json"}
        gitea.create_repository(webhook, private=False, event="issue_comment")
        gitea.call("POST", f"{API}/issues", title="The cart is slow")

        comment("stranger")
        for _ in range(70):
            if events := agent.claim():
                comment("teammate")
                try_settle(agent, events[0], "ack")
            else:
                world.pass_time(1200)
        *answered, last = agent.get("A/inbox?limit=100").json["events"]

    assert 50 <= len(answered) <= 60
    assert ({event["status"] for event in answered}, last["status"]) == (
        {"completed"},
        "quarantined",
    )
