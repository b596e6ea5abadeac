"""One table of filters selects the same events in the console, the API and the commands."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass

import pytest

from tests.blueprints.console.support.browser import Browser, signed_in
from tests.blueprints.console.support.failures import fail_next
from tests.blueprints.support.administration import run_bulk_jobs
from tests.blueprints.support.problems import pointers
from tests.restante_server.cli.runner import ServerCli
from tests.support.world import Caller, verbs

pytestmark = pytest.mark.slow

QUARANTINE = ("quarantine/redrive", "quarantine/discard")
CANCEL = ("events/cancel",)
ALL = QUARANTINE + CANCEL
REFUSED = None

# Each row has the actions, a filter and the number of events that it selects, out of three.
FILTERS: list[tuple[tuple[str, ...], dict[str, str], int | None]] = [
    (ALL, {"recipient": "alice"}, 2),
    (ALL, {"recipient": "BOB_ID"}, 1),
    (ALL, {"sender": "bob"}, 2),
    (ALL, {"sender": "BOB_ID"}, 2),
    (ALL, {"sender": "bob", "recipient": "alice"}, 1),
    (ALL, {"project": "main"}, 3),
    (ALL, {"project": "other"}, 0),
    (ALL, {"type": "order"}, 1),
    (ALL, {"type": "order "}, 0),
    (ALL, {"type": "ord%"}, 0),
    (ALL, {"since": "1h"}, 3),
    (ALL, {"since": "2020-01-01T00:00:00+02:00"}, 3),
    (ALL, {"until": "1h"}, 0),
    (ALL, {"until": "FIRST_DAY"}, 0),
    (QUARANTINE, {"code": "E_SCHEMA"}, 1),
    (QUARANTINE, {"code": "E_SCHEMA "}, 0),
    (QUARANTINE, {"code": "E_"}, 0),
    (QUARANTINE, {"quarantine_reason": "attempts_exhausted"}, 3),
    (QUARANTINE, {"quarantine_reason": "loop"}, 0),
    (QUARANTINE, {"failure_signature": "SIGNATURE"}, 1),
    (CANCEL, {"correlation_id": "order"}, 1),
    (CANCEL, {"ordering_key": "order"}, 1),
    (CANCEL, {"status": "scheduled"}, 0),
    (ALL, {"recipient": "alcie"}, REFUSED),
    (ALL, {"recipient": ""}, REFUSED),
    (ALL, {"sender": "bbo"}, REFUSED),
    (ALL, {"sender": " "}, REFUSED),
    (ALL, {"project": "mäin"}, REFUSED),
    (ALL, {"type": ""}, REFUSED),
    (ALL, {"type": "order\0"}, REFUSED),
    (ALL, {"type": "x" * 321}, REFUSED),
    (ALL, {"tpye": "order"}, REFUSED),
    (ALL, {"since": "yesterday"}, REFUSED),
    (ALL, {"since": "1h", "until": "2h"}, REFUSED),
    (QUARANTINE, {"quarantine_reason": "lööp"}, REFUSED),
    (QUARANTINE, {"failure_signature": "\xe9"}, REFUSED),
    (QUARANTINE, {"ordering_key": "order"}, REFUSED),
    (CANCEL, {"code": "E_SCHEMA"}, REFUSED),
    (CANCEL, {"status": "claimed"}, REFUSED),
    (CANCEL, {"status": "retrying"}, REFUSED),
]


@dataclass
class Surfaces:
    """The three ways to select events. `placeholders` has the values that the table cannot know."""

    browser: Browser
    api: Caller
    cli: ServerCli
    placeholders: dict[str, str]

    def count_in_dry_runs(self, action: str, filters: dict[str, str]) -> list[int | None]:
        self.browser.get(f"/{action}", query_string=filters)
        offer = re.search(r"(?:Redrive|Discard|Cancel) (\d+) event", self.browser.page.text)
        in_console = int(offer[1]) if offer else 0
        response = self.api.post(f"admin/{action}", {"filter": filters, "dry_run": True})
        command = action.replace("events/", "event/").replace("/", " ")
        result = self.cli.run(f"{command} --tenant acme --dry-run --json", *as_options(filters))
        return [
            REFUSED if self.browser.answer.status_code == 422 else in_console,
            REFUSED if response.status_code == 422 else response.json["total"],
            REFUSED if result.exit_code else json.loads(result.stdout)["total"],
        ]

    def count_rows(self, path: str, filters: dict[str, str]) -> int:
        self.browser.get(path, query_string=filters)
        return len(self.browser.page.all("th", scope="row"))

    def count_in_quarantine_lists(self, filters: dict[str, str]) -> list[int]:
        return [
            self.count_rows("/quarantine/events", filters),
            len(self.api.call("GET", "admin/quarantine", query_string=filters).json["events"]),
            len(self.cli.json("quarantine list --tenant acme", *as_options(filters))["events"]),
        ]


def as_options(filters: dict[str, str]) -> list[str]:
    return [f"--{name.replace('_', '-')}={value}" for name, value in filters.items()]


@pytest.fixture
def surfaces(cli: ServerCli) -> Surfaces:
    """Create three quarantined events, and three pending events that are like them."""
    alice, bob = (cli.world.agent("acme", name, verbs("main")) for name in ("alice", "bob"))
    events = [
        (bob, alice, "order", "E_SCHEMA"),
        (alice, alice, "order.paid", "E_SCHEMA_V2"),
        (bob, bob, "Order", "e_schema"),
    ]
    for sender, recipient, type_, code in events:
        sender.publish(recipient, type=type_, max_attempts=1)
        fail_next(recipient, code=code, message="This is like E_SCHEMA.")
    for sender, recipient, type_, _ in events:
        sender.publish(recipient, type=type_, correlation_id=type_, ordering_key=type_)
    api = cli.world.service("acme", "admin", ["tenant:events:cancel", "tenant:quarantine:write"])
    first = api.get("admin/quarantine").json["events"][-1]
    placeholders = {
        "BOB_ID": bob.id,
        "SIGNATURE": first["failure_signature"],
        "FIRST_DAY": first["created_at"][:10],
    }
    return Surfaces(signed_in(cli.world), api, cli, placeholders)


def test_filter_selects_the_same_events_everywhere(surfaces: Surfaces) -> None:
    for actions, row, count in FILTERS:
        # The project matches every event, so a filter that is ignored selects all three.
        filters = {"project": "main"}
        filters |= {name: surfaces.placeholders.get(text, text) for name, text in row.items()}
        for action in actions:
            assert surfaces.count_in_dry_runs(action, filters) == [count] * 3, (action, row)
        if count is not REFUSED and actions != CANCEL:
            assert surfaces.count_in_quarantine_lists(filters) == [count] * 3, row
        if count is not REFUSED and actions != QUARANTINE:
            assert surfaces.count_rows("/events", {"status": "pending"} | filters) == count, row


def test_since_selects_scheduled_events_only_with_their_status(surfaces: Surfaces) -> None:
    agent = surfaces.cli.world.agent("acme", "carol", verbs("main"))
    agent.publish(agent, delay_seconds=7 * 86_400)
    recent = {"recipient": "carol", "since": "1h"}
    assert surfaces.count_rows("/events", recent) == 0
    assert "No events match" in surfaces.browser.page.text
    agent.publish(agent)
    agent.publish(agent)
    for filters, count in ((recent, 2), (recent | {"status": "scheduled"}, 1)):
        assert surfaces.count_in_dry_runs("events/cancel", filters) == [count] * 3
        assert surfaces.count_rows("/events", filters) == count
    assert surfaces.count_in_dry_runs("events/cancel", {"recipient": "carol"}) == [3] * 3
    result = surfaces.cli.run("event cancel --tenant acme --since 1h --dry-run")
    assert "scheduled events are selected only with --status scheduled" in result.output


def test_wrong_filter_starts_no_job(surfaces: Surfaces) -> None:
    browser = surfaces.browser
    for action in ALL:
        response = surfaces.api.post(f"admin/{action}", {"filter": {"type": None}})
        assert pointers(response) == ["/filter/type"]
        # Only the form that cancels events has a field for each filter, which may be blank.
        blank = [] if action == "events/cancel" else [{"type": ""}]
        for wrong in (*blank, {"tpye": "order"}):
            browser.get(f"/{action}?project=main")
            typed = {"typed": "3"} if action.endswith("discard") else {}
            assert browser.send(f"/{action}", -1, **wrong, **typed).status_code == 422
    repeated = surfaces.cli.run("event cancel --tenant acme --type order --type Order")
    assert (repeated.exit_code, "Give this filter once" in repeated.stderr) == (2, True)
    run_bulk_jobs(surfaces.cli.world)
    for path, filters in (("/events", {"status": "pending"}), ("/quarantine/events", {})):
        assert surfaces.count_rows(path, filters | {"type": ""}) == 3  # A form's blank field.
        assert surfaces.count_rows(path, filters | {"tpye": "order"}) == 0
