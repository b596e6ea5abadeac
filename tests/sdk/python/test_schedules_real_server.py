"""Schedules against a real server, from Python and from the command line."""

from __future__ import annotations

import json
import re
from pathlib import Path

import anyio
import httpx2
import pytest
from click.testing import CliRunner

from restante_agent import NotFound, Publication
from restante_agent.cli.main import main
from restante_agent.errors import ValidationFailed
from tests.sdk.python.real_server import SdkServer

pytestmark = pytest.mark.slow

CRON = "0 0 29 2 *"


class LosingTransport(httpx2.HTTPTransport):
    """Sends every request, but loses the first response to each method of the schedule API."""

    def __init__(self) -> None:
        super().__init__()
        self.lost: set[str] = set()

    def handle_request(self, request: httpx2.Request) -> httpx2.Response:
        response = super().handle_request(request)
        if "/schedules" in request.url.path and request.method not in self.lost:
            self.lost.add(request.method)
            response.close()
            raise httpx2.ReadError("The response was lost.", request=request)
        return response


def test_client_manages_a_schedule_although_responses_are_lost(real_server: SdkServer) -> None:
    account, transport = real_server.agent(), LosingTransport()
    event = Publication(recipients=account.client_id, payload={"type": "tick"})
    with account.client(
        http_client=httpx2.Client(transport=transport), _sleep=lambda _: None
    ) as client:
        created = client.schedules.create(
            "leap", CRON, event, timezone="Asia/Tokyo", coalesce=False
        )
        (found,) = client.schedules.list()
        assert (found.schedule_id, found.next_at) == (created.schedule_id, created.next_at)
        assert (found.timezone, found.coalesce, found.type) == ("Asia/Tokyo", False, "tick")
        assert client.schedules.pause(found.schedule_id).paused
        assert client.schedules.resume(found.schedule_id).next_at == created.next_at
        assert client.schedules.get(found.schedule_id).event["payload"] == event.payload
        tock = Publication(recipients=account.client_id, payload={"type": "tock"})
        changed = client.schedules.update(found.schedule_id, timezone="UTC", event=tock)
        assert (changed.cron, changed.timezone, changed.type) == (CRON, "UTC", "tock")
        assert client.schedules.delete(found.schedule_id).schedule_id == found.schedule_id
        with pytest.raises(NotFound):
            client.schedules.delete(found.schedule_id)
        with pytest.raises(ValidationFailed, match="macros are not supported"):
            client.schedules.create("daily", "@daily", event)
    assert transport.lost == {"POST", "GET", "PATCH", "DELETE"}


def test_async_client_deletes_its_schedule_after_losing_the_publish_scope(
    real_server: SdkServer,
) -> None:
    account = real_server.agent()
    event = Publication(recipients=account.client_id, type="tick", payload={})

    async def create_and_delete() -> None:
        async with account.async_client() as client:
            created = await client.schedules.create("leap", CRON, event)
            grants = ["agent:demo:read"]
            real_server.administer("PUT", f"agents/{account.client_id}/grants", grants=grants)
            assert (await client.schedules.get(created.schedule_id)).name == "leap"
            assert len(await client.schedules.list()) == 1
            await client.schedules.delete(created.schedule_id)
            assert await client.schedules.list() == ()

    anyio.run(create_and_delete)


def test_schedule_commands(real_server: SdkServer, tmp_path: Path) -> None:
    account = real_server.agent()

    def run(*arguments: str, code: int = 0) -> str:
        done = CliRunner().invoke(main, ["schedule", *arguments], env=account.environment(tmp_path))
        assert done.exit_code == code, done.output
        return done.output

    create = ("create", "--name", "leap", "--to", account.client_id, '{"type": "tick"}', "--cron")
    assert "never fires" in run(*create, "0 0 30 2 *", code=3)
    created = json.loads(run(*create, CRON, "--no-coalesce", "--priority", "5", "--json"))
    schedule_id = created["schedule_id"]
    found = json.loads(run("show", schedule_id, "--json"))
    assert (found["coalesce"], found["event"]["priority"]) == (False, 5)
    assert run("pause", schedule_id) == f"Paused {schedule_id}.\n"
    assert "paused" in run("list")
    assert "-02-29T00:00:00Z" in run("resume", schedule_id)
    assert "active" in run("show", schedule_id)
    kept = json.loads(run(*create, CRON, "--if-missing", "--json"))
    assert (kept["schedule_id"], kept["created"]) == (schedule_id, False)
    assert run("pause", "leap") == f"Paused {schedule_id}.\n"
    assert "schedule update" in run(*create, CRON, code=3)
    assert "Nothing to change" in run("update", "leap", code=2)
    assert "is paused" in run("update", "leap", "--cron", "0 10 * * *")
    changed = json.loads(run("update", "leap", '{"type": "tock"}', "--json"))
    assert changed["cron"] == "0 10 * * *"
    assert changed["event"] == found["event"] | {"type": "tock", "payload": {"type": "tock"}}
    assert run("delete", schedule_id) == f"Deleted {schedule_id}.\n"
    assert "Only its creator" in run("show", schedule_id, code=3)
    assert "Only its creator can see" in run("show", "leap", code=3)
    assert run("list").startswith("No schedules.\nA client sees only")


def test_if_missing_names_the_given_options_that_differ(
    real_server: SdkServer, tmp_path: Path
) -> None:
    account, other = real_server.agent(name="night-owl"), real_server.agent(name="lark")

    def list_differences(*arguments: str) -> str:
        create = ["schedule", "create", "--name", "leap", "--if-missing", "--json", *arguments]
        done = CliRunner().invoke(main, create, env=account.environment(tmp_path))
        assert done.exit_code == 0, done.output
        assert "schedule_id" in json.loads(done.stdout)
        return "".join(re.findall(r"not applied: (.+)\.\n", done.stderr))

    required = ("Tick", "--to", "night-owl", "--cron", CRON)
    optional = ("--timezone", "Europe/Oslo", "--no-coalesce", "--priority", "0", "--title", "A")
    optional += ("--reply-to", "night-owl", "--report", "expired", "--expires-in", "60")
    for arguments in ((*required, *optional), (*required, *optional), required):
        assert list_differences(*arguments) == ""
    assert list_differences("Tick", "--to", account.client_id, "--cron", f" {CRON}") == ""
    changed = ("Tock", "--to", other.client_id, "--cron", "0 9 * * *", "--timezone", "UTC")
    assert list_differences(*changed, "--coalesce", "--priority", "1", "--reply-to", "lark") == (
        "--cron, --timezone, --coalesce, PAYLOAD, --to, --reply-to, --priority"
    )
    assert list_differences(*required, *optional) == ""
