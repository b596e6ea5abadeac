"""Serve Restante with sample agents, events, failures and history for the console."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from playwright.sync_api import Browser, BrowserContext
from sqlalchemy import update
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.audit.entries import IN_PROCESS, Actor, AuditContext
from restante.bulk.runner import run_batch
from restante.errors import NotFound
from restante.ids import Prefix, decode_id, encode_id
from restante.members.accounts import create_member
from restante.members.sessions import begin_session
from restante.models.members import LoginMethod, Member, Role
from restante.models.schedules import Schedule
from restante.models.sources import Scheme
from restante.questions.answerers import set_answerers
from restante.questions.answering import Reply, answer_question
from restante.questions.payload import Decision
from restante.schedules.occurrences import list_due, record_failure
from restante.storage.clock import database_now
from tests.blueprints.console.support.callbacks import add_attempts
from tests.blueprints.console.support.passkeys import make_passkey
from tests.blueprints.console.support.publishing import deliver, make_schedule, make_source
from tests.blueprints.console.support.questions import ask, ask_about_call
from tests.blueprints.support.callbacks import call_out_to, decided, register, registered
from tests.end_to_end.browser.seeded_conversation import add_conversation
from tests.support.cookies import get_cookie_name
from tests.support.ports import free_port
from tests.support.sample_history import write_sample_history
from tests.support.serving import LiveServer, RestanteCommand
from tests.support.world import ALL_VERBS, Caller, World, open_world, verbs

TENANT = "Alder Freight"
FIREFOX = "Mozilla/5.0 (X11; Linux x86_64; rv:143.0) Gecko/20100101 Firefox/143.0"
PROJECTS = ("customs", "billing", "dispatch", "support", "research")
SERVICE_SCOPES = ["tenant:events:publish", "tenant:quarantine:read", "tenant:quarantine:write"]
SERVICE_SCOPES += ["tenant:callbacks:read", "tenant:callbacks:write", "tenant:agents:read"]
AGENTS = {
    "customs-classifier": "customs",
    "invoice-reconciler": "billing",
    "night-batch": "billing",
    "translator-eu": "support",
    "route-planner": "dispatch",
    "support-drafter": "support",
    "report-writer": "research",
}
BATCH_SIZE = 500
WEBHOOK_HOST = "localhost:8443"
"""A callback host that needs no DNS. Nothing listens there."""


@dataclass
class SeededServer:
    """The seeded server. `ids` holds sample IDs by URL variable name."""

    world: World
    settings: dict[str, str]
    served: LiveServer = field(init=False)
    members: dict[Role, Member] = field(default_factory=dict)
    agents: dict[str, Caller] = field(default_factory=dict)
    ids: dict[str, str] = field(default_factory=dict)
    admin_service: Caller | None = None

    @property
    def url(self) -> str:
        """The public URL. Passkeys work if its host is `localhost`."""
        return self.world.state.settings.public_url

    def run(self, work: Any) -> Any:
        return self.world.state.database.run(work)

    def context(
        self, browser: Browser, role: Role = Role.TENANT_ADMIN, **how: Any
    ) -> BrowserContext:
        """A browser in which a member of that role has just signed in."""
        who = self.members[role]
        by = AuditContext(Actor.from_member(who), "192.0.2.17")
        token = self.run(
            lambda s: begin_session(s, who, method=LoginMethod.LINK, user_agent=FIREFOX, audit=by)
        )
        context = browser.new_context(base_url=self.url, **how)
        context.add_cookies([{"name": get_cookie_name(self.url), "value": token, "url": self.url}])
        return context


@contextmanager
def seeded_server(url: str, folder: Path, **options: Any) -> Iterator[SeededServer]:
    """Serve a database that has no tables yet. The options are those of `seeded_world`."""
    # Start the server last, or its sampler would race with the seeded history.
    with seeded_world(url, folder, **options) as one:
        port = int(one.url.rpartition(":")[2])
        with LiveServer.in_folder(folder, url, port=port, settings=one.settings) as one.served:
            yield one


@contextmanager
def seeded_world(
    url: str, folder: Path, *, full: bool = True, poison: int = 120, host: str = "127.0.0.1"
) -> Iterator[SeededServer]:
    """Fill a database without serving it. `poison` is how many events fail by one cause."""
    settings = {
        "RESTANTE_INSTANCE": str(folder / "instance"),
        "RESTANTE_HEARTBEAT_SECONDS": "2",  # streams are checked at every one
        "RESTANTE_EGRESS_ALLOW": WEBHOOK_HOST,
    }
    RestanteCommand(url, settings=settings).upgrade()
    port = free_port()
    public_url = settings["RESTANTE_PUBLIC_URL"] = f"http://{host}:{port}"
    with open_world(url, {"public_url": public_url, "egress_allow": WEBHOOK_HOST}) as world:
        one = SeededServer(world, settings)
        _create_tenant(one)
        one.ids["tenant_id"] = encode_id(Prefix.TENANT, world.tenants[TENANT])
        if full:
            _fill(one, poison)
        yield one


def _create_tenant(one: SeededServer) -> None:
    world = one.world
    world.tenant(TENANT, *PROJECTS)
    tenant_id = world.tenants[TENANT]
    for role, whose in (
        (Role.OPERATOR, tenant_id),
        (Role.TENANT_ADMIN, tenant_id),
        (Role.PLATFORM_ADMIN, None),
    ):
        email = f"{role.value.replace('_', '-')}@example.com"
        who = one.run(lambda s, i=whose, e=email, r=role: create_member(s, i, email=e, role=r))
        one.members[role] = who
    active = update(Member).values(status="active")
    one.run(lambda s: s.execute(active))


def _fill(one: SeededServer, poison: int) -> None:
    world = one.world
    for name, project in AGENTS.items():
        one.agents[name] = world.agent(TENANT, name, verbs(project, *ALL_VERBS, "callback"))
    admin_service = one.admin_service = world.service(TENANT, "alder-erp", SERVICE_SCOPES)
    clerk, planner = one.agents["invoice-reconciler"], one.agents["route-planner"]
    waits = publications(clerk, "billing", "invoice.reconcile", poison)
    send(admin_service, waits)
    fail(clerk, poison, 'E_SCHEMA: missing field "currency"')
    send(admin_service, publications(clerk, "billing", "invoice.reconcile", 3))
    fail(clerk, 3, "E_TIMEOUT: the ledger did not answer")
    one.ids["job_id"] = _add_stopped_job(one, admin_service, clerk)
    for number, (name, agent) in enumerate(one.agents.items()):
        send(
            admin_service,
            publications(agent, AGENTS[name], f"{AGENTS[name]}.updated", 3 + 7 * number),
        )
    held = planner.claim(limit=3, lease_seconds=43_200)
    run = {"turns": 5, "input_tokens": 48_200, "output_tokens": 1_900, "cost_usd": 0.48}
    done = {"claim_generation": 1, "run": run, "result": {"route": "A7"}}
    answer = planner.post(f"A/inbox/{held[0]['event_id']}/ack", done)
    assert answer.status_code == 200, answer.text
    put = {"json": {"value": {"tone": "friendly", "seen": 3}}}
    drafter = one.agents["support-drafter"]
    assert drafter.call("PUT", "A/memory/support/style/guide", **put).status_code == 200
    members = [drafter.id, one.agents["translator-eu"].id]
    room = drafter.post("rooms", {"project": "support", "name": "front desk", "members": members})
    drafter.post(f"rooms/{room.json['room_id']}/posts", {"content": "Who takes the Lisbon case?"})
    work = {"project": "support", "candidates": members[1:], "payload": {"case": 17}}
    assigned = drafter.post("assignments", work)
    drafter.post("assignments", {"project": "support", "capability": "sign", "payload": {}})
    call_out_to(world)
    callback_id = registered(clerk, mode="notify", url="https://hooks.example.com/mail")
    unwanted = registered(drafter, mode="notify", url="https://elsewhere.example.net/mail")
    wanted = registered(
        one.agents["translator-eu"], mode="notify", url=f"https://{WEBHOOK_HOST}/mail"
    )
    active = registered(planner, mode="deliver", url="https://push.example.com/restante")
    assert decided(admin_service, active, "approve").status_code == 200
    one.run(lambda s: write_sample_history(s, world.tenants[TENANT]))
    group = admin_service.get("admin/quarantine").json["groups"][0]
    admin = one.members[Role.TENANT_ADMIN]
    one.ids |= {
        "member_id": admin.public_id,
        "passkey_id": make_passkey(world, admin, "Work laptop"),
        "agent_id": clerk.id,
        "event_id": group["sample"]["event_id"] if "sample" in group else held[1]["event_id"],
        "signature": group["failure_signature"],
        "assignment_id": assigned.json["assignment_id"],
        "callback_id": callback_id,
        "unwanted": unwanted,
        "wanted": wanted,
        "service_id": admin_service.id,
        "source_id": _add_sources(one),
        "schedule_id": _add_schedules(one, admin_service),
        "slug": "billing",
        "failed_event_id": add_conversation(world, TENANT),
        "question_id": _add_questions(one),
    }
    one.ids |= _add_webhooks(one.world, admin_service)


def _add_webhooks(world: World, admin: Caller) -> dict[str, str]:
    """Create a healthy webhook, a failing one and one that failed its challenge. Return their IDs."""
    scopes = verbs("dispatch", "read", "claim", "callback")
    tracker, notifier = (world.agent(TENANT, name, scopes) for name in ("tracker", "notifier"))
    healthy = registered(tracker, mode="notify", url="https://api.example.com/hooks/tracking")
    failing = registered(notifier, url="https://api.example.com/hooks/notify/Zk81xQ0pLm27?v=2")
    for callback_id in (healthy, failing):
        assert decided(admin, callback_id, "approve").status_code == 200
    add_attempts(world, healthy, *[204] * 11, 503, *[204] * 12)
    event_id = admin.publish(notifier, project="dispatch")[0]["event_id"]
    attempt_id = add_attempts(world, failing, *[204] * 13, *[502] * 7, event_id=event_id)
    call_out_to(world, error="no such host")
    unverified = register(tracker, mode="notify", url="https://staging.example.org/hooks")
    call_out_to(world)
    return {
        "healthy_callback": healthy,
        "failing_callback": failing,
        "unverified_callback": unverified.json["callback_id"],
        "attempt_id": attempt_id,
    }


def _add_stopped_job(server: SeededServer, service: Caller, agent: Caller) -> str:
    """Redrive the rarest cause with a test event that fails again. Return the job's ID."""
    cause = service.get("admin/quarantine").json["groups"][-1]
    selection = {"failure_signature": cause["failure_signature"]}
    redrive = {"filter": selection, "reason": "The ledger is back", "canary": True}
    job_id: str = service.post("admin/quarantine/redrive", redrive).json["job_id"]
    advance = partial(run_batch, job_id=decode_id(Prefix.JOB, job_id))
    server.run(advance)
    fail(agent, 1, "E_TIMEOUT: the ledger did not answer")
    server.run(advance)
    return job_id


def _add_questions(server: SeededServer) -> str:
    """Create an inbox with open questions and an answered one. Return the ID of an open one."""
    world, agents = server.world, server.agents
    inbox = world.agent(TENANT, "approvals", ["agent:*:claim"], scopes=["agent:billing:claim"])
    people = [server.members[role] for role in (Role.OPERATOR, Role.TENANT_ADMIN)]
    admin = AdminCaller(world.tenants[TENANT], IN_PROCESS, role=Role.TENANT_ADMIN, sudo=True)
    server.run(lambda s: set_answerers(s, admin, inbox.id, [person.email for person in people]))
    refund = {"order": 1042, "amount": 480.5, "currency": "EUR", "reason": "Damaged in transit"}
    letter = "Hello,\n\nYour shipment is delayed by two days. We are sorry for the trouble."
    questions: list[tuple[str, dict[str, Any]]] = [
        ("invoice-reconciler", {"text": "Write off invoice 2207?", "proposal": {"amount": 12}}),
        (
            "invoice-reconciler",
            {"text": "Refund order 1042? It is over my limit.", "proposal": refund},
        ),
        ("support-drafter", {"text": "Send this reply to the customer?", "proposal": letter}),
        ("route-planner", {"text": "The A7 is closed. Which route?", "choices": ["Rail", "Ferry"]}),
    ]
    ids = [
        ask(
            agents[name], inbox, payload, project=AGENTS[name], expires_in_seconds=86_400, report=[]
        )
        for name, payload in questions
    ]
    first, reply = decode_id(Prefix.EVENT, ids[0]), Reply(Decision.ACCEPT)
    server.run(
        lambda s: answer_question(
            s, people[0], AuditContext(Actor.from_member(people[0])), first, reply
        )
    )
    ask_about_review(agents["report-writer"], inbox, "research")
    return ids[1]


def ask_about_review(agent: Caller, inbox: Caller, project: str) -> list[str]:
    """Ask about an edit, a command and a result, as a listener does. Return the questions' IDs."""
    title = "#2 Add the average price (opened)"
    (event,) = agent.publish(agent, project=project, type="github.pull_request", title=title)
    fields = {"project": project, "causation_id": event["event_id"], "report": []}
    head, tail = "def average(prices):\n", "    return sum(prices) / len(prices)"
    edit = {
        "file_path": "/srv/shop/prices.py",
        "old_string": f"{head}    return sum(prices) / (len(prices) - 1)",
        "new_string": f"{head}    if not prices:\n        return None\n{tail}",
        "replace_all": False,
    }
    diff = (
        f"@@ Line 12\n {head}-    return sum(prices) / (len(prices) - 1)\n"
        f"+    if not prices:\n+        return None\n+{tail}\n \n \n def total(prices):\n"
    )
    command = {
        "command": "pip install -e .\npytest tests/test_prices.py::test_average_of_no_prices_is_none",
        "description": "Run the new test",
    }
    review = (
        "`average` divides by one less than the number of prices, and fails for a single price.\n\n"
        "Consider [fmean](https://docs.python.org/3/library/statistics.html#statistics.fmean).\n\n"
        "<!-- reviewed: 3577726 -->"
    )
    return [
        ask_about_call(agent, inbox, "Edit", edit, diff=diff, **fields),
        ask_about_call(agent, inbox, "Bash", command, **fields),
        ask(agent, inbox, {"text": "Post this review?", "proposal": review}, **fields),
    ]


def _add_sources(one: SeededServer) -> str:
    """Create sources that are new, healthy and refusing. Return the ID of the refusing one."""
    add = partial(make_source, one.world, one.agents["report-writer"], TENANT, project="research")
    add(name="payments", scheme=Scheme.STRIPE, secret=None)
    add(name="support-chat", scheme=Scheme.SLACK)
    deliver(one.world, add(name="github-docs"))
    source_id = add(
        name="github", types=["push", "issues.*"], ordering_key_pointer="/repository/id"
    )
    for body, event in ((b"{}", "push"), (b"{}", "push"), (b'{"n": 1}', "star"), (b"[]", "push")):
        deliver(one.world, source_id, body, event=event)
    deliver(one.world, source_id, secret="forged")
    return source_id


def _add_schedules(one: SeededServer, admin_service: Caller) -> str:
    """Create a schedule that paused itself and an active one. Return the ID of the active one."""
    writer, event = one.agents["report-writer"], {"project": "research"}
    make_schedule(writer, writer, event, name="Refresh the index", cron="*/15 * * * *")

    def pause_itself(session: Session) -> None:
        now = database_now(session)
        session.execute(update(Schedule).values(next_at=now, due_at=now))
        record_failure(session, list_due(session, limit=1)[0][0], NotFound())

    one.run(pause_itself)
    return make_schedule(
        admin_service, writer, event, name="Monthly freight report", cron="0 9 1 * *"
    )


def publications(agent: Caller, project: str, type_: str, count: int) -> list[dict[str, Any]]:
    """Return `count` publications for one inbox."""
    said = {"recipients": [agent.id], "project": project, "type": type_}
    noun = type_.partition(".")[0].capitalize()
    return [
        {
            **said,
            "title": f"{noun} {2200 + number}",
            "payload": {"number": number, "amount": 1200 + number},
            "max_attempts": 5,
        }
        for number in range(count)
    ]


def send(producer: Caller, many: list[dict[str, Any]]) -> None:
    """Publish the events in batches."""
    for start in range(0, len(many), BATCH_SIZE):
        answer = producer.post("events", {"events": many[start : start + BATCH_SIZE]})
        assert answer.status_code == 201, answer.text


def fail(agent: Caller, count: int, reason: str) -> None:
    """Claim and reject `count` events."""
    for start in range(0, count, BATCH_SIZE):
        taken = agent.claim(limit=min(BATCH_SIZE, count - start), lease_seconds=600)
        rejected = [
            {
                "event_id": event["event_id"],
                "claim_generation": event["claim_generation"],
                "reason": reason,
            }
            for event in taken
        ]
        answer = agent.post("A/inbox/turn", {"reject": rejected})
        assert answer.status_code == 200, answer.text
