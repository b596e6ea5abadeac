"""Run the model's operations on a database, through the functions that endpoints and jobs call."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from typing import Any
from unittest.mock import patch

import orjson
from sqlalchemy import select, update
from sqlalchemy.orm import Session

from restante.a2a.agents import Channel
from restante.a2a.models import CallerMessage
from restante.a2a.progress import cancel_task
from restante.a2a.send import send_message
from restante.a2a.tasks import Task
from restante.accounts.agents import change_agent
from restante.bulk.jobs import BulkRequest, start_job
from restante.bulk.waiting_events import select_waiting
from restante.coordination import assignments, posts, rerouting, rooms
from restante.coordination.memory import Delete, KeyWrite, Merge, Put
from restante.coordination.turn import Turn, take_turn
from restante.erasure.events import erase_event
from restante.errors import StaleClaim
from restante.inbox.events.failures import Failure
from restante.inbox.events.publication import Publication
from restante.inbox.events.steps import Step
from restante.inbox.leasing.ask import ask_and_wait
from restante.inbox.leasing.claim import ClaimOptions, claim
from restante.inbox.leasing.cursor_commit import commit_through
from restante.inbox.leasing.exchange import ExchangeRequest, settle_and_claim
from restante.inbox.leasing.resume import ClaimRuns, report_overdue_quarantines, resume_claim
from restante.inbox.leasing.settle import Ack, Reject, Release, Renew, Settlement, release_consumer
from restante.inbox.publishing.publish import publish
from restante.inbox.reading.event_counts import load_stats
from restante.inbox.reading.event_filter import EventFilter
from restante.inbox.reading.read import ReadRequest, read_page
from restante.inbox.state.cancel import cancel
from restante.inbox.state.saved_questions import QuestionLabel
from restante.models.accounts import ClientStatus, PrincipalKind, Project
from restante.models.bulk import BulkAction
from restante.models.coordination import RoutingPolicy
from restante.models.inbox import EventContent, InboxEvent, ScheduledEvent
from restante.operations.offboarding import set_status
from restante.operations.restore import restore_inboxes
from restante.permissions.scopes import TenantScope
from restante.reporting.inboxes.waits import get_receipt_with_reason
from restante.storage.transaction import Database
from restante_server.config import Settings
from restante_server.engine_context import build_engine_context
from tests.blueprints.support.a2a import build_message
from tests.restante.a2a.support import ASK_FOR_INPUT
from tests.restante.coordination import memory_helpers
from tests.restante.quarantine.factories import admin_of, work_off
from tests.simulations.model.messages import (
    AGENTS,
    MAX_ASKS,
    MAX_ATTEMPTS,
    MAX_FAILED_ATTEMPTS,
    MAX_RELEASES,
    MAX_RETURNED_ATTEMPTS,
    PROJECTS,
    TICK,
    Claim,
    Claimed,
    Message,
    Resume,
    Settle,
    Work,
    label_report,
    name_event,
)
from tests.support.databases.per_worker import TestDatabase, empty_tables
from tests.support.factories import make_tenant, pass_time
from tests.support.serving import SECRET_KEY

REASON = "test"
CONSUMER = "laptop"
_EVENTS = select(InboxEvent.__table__, EventContent.payload).where(
    InboxEvent.recipient_id == EventContent.recipient_id,
    InboxEvent.sequence_number == EventContent.sequence_number,
)


class Driver:
    """A new tenant in an emptied database. Its operations respond in the same form as the model's."""

    def __init__(self, database: TestDatabase) -> None:
        empty_tables(database.engine)
        settings = Settings(
            database_url=database.url,
            secret_key=SECRET_KEY,
            max_attempts=MAX_ATTEMPTS,
            max_releases=MAX_RELEASES,
        )
        self.database = Database(database.engine, context=build_engine_context(settings))
        self.tenant = make_tenant(self.database, *PROJECTS)
        self.admin = admin_of(self.tenant, frozenset(TenantScope))
        self.memory_service = memory_helpers.make_memory_service(self.tenant)
        self.inboxes = {name: memory_helpers.make_memory_agent(self.tenant) for name in AGENTS}
        self.agents = {name: inbox.agent for name, inbox in self.inboxes.items()}
        self.ids = {name: agent.id for name, agent in self.agents.items()}
        self.names = {agent.id: name for name, agent in self.agents.items()}
        self.tasks: dict[str, Task] = {}
        self.fences: dict[tuple[str, str, str], tuple[int, str, int]] = {}
        self.arrival_order: list[str] = []
        self.room = self._run(
            rooms.create_room,
            self.agents["ann"],
            project="p",
            name="room",
            members=list(self.names),
        )

    def _run(self, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Call a function of the server in its own transaction."""
        delivery = function.__module__.startswith(
            ("restante.inbox.leasing", "restante.inbox.publishing")
        )
        return self.database.run(
            lambda session: function(session, *args, **kwargs), delivery=delivery
        )

    # Names

    def identify(self, row: Any) -> str:
        """Return the name of a stored event. A new event is named after its payload."""
        if row.event_id not in self.names:
            label = self._read_label(orjson.loads(row.payload))
            self._register(name_event(label, self.names[row.recipient_id], self.ids), row.event_id)
        return self.names[row.event_id]

    def _read_label(self, payload: dict[str, Any]) -> str:
        match payload:
            case {"label": label} | {"message": {"messageId": label}} | {"content": label}:
                return label
            case {"type": "delivery_report", "status": status}:
                reason = None if "assignment_id" in payload else payload["reason"]
                return label_report(self._get_name(payload["event_id"]), status, reason)
        return payload["type"]

    def _register(self, name: str, raw_id: bytes) -> None:
        self.ids[name], self.names[raw_id] = raw_id, name

    def _get_name(self, public_id: str) -> str:
        return self.names[bytes.fromhex(public_id.partition("_")[2])]

    # Inboxes

    def publish(self, sender: str, *messages: Message) -> None:
        self._run(publish, self.agents[sender], list(map(self._build_publication, messages)))

    def _build_publication(self, message: Message) -> Publication:
        return Publication(
            recipients=tuple(self.ids[agent] for agent in message.to),
            project=message.project,
            type="test",
            payload=orjson.dumps({"label": message.label}),
            priority=message.priority,
            ordering_key=message.key,
            supersedes_key=message.supersedes,
            delay_seconds=message.delay,
            expires_in_seconds=message.expires_in,
            max_attempts=message.max_attempts,
            report=frozenset(message.report),
        )

    def cancel(self, name: str) -> str:
        return self._run(cancel, self.tenant.service, self.ids[name], REASON)

    def settle(self, agent: str, *settlements: Settle) -> list[str]:
        return list(map(_describe_result, self._exchange(agent, settlements).settled))

    def ask_and_wait(
        self, name: str, generation: int, message: Message, label: str = ""
    ) -> tuple[str, str | None]:
        agent = self.agents[name.rpartition("@")[2].rstrip("+")]
        question = self._build_publication(message)
        release = Release(self.ids[name], generation, ask=question, label=QuestionLabel(label))
        with patch("restante.lifecycle.MAX_ASKS", MAX_ASKS):
            result = self._run(ask_and_wait, agent, release)
        self.database.run(self.load_events)
        return result["status"], result.get("question_id") and self._get_name(result["question_id"])

    def wear_out(self, name: str) -> None:
        statement = update(InboxEvent).filter_by(event_id=self.ids[name])
        self._run(lambda s: s.execute(statement.values(forgiven_attempts=MAX_FAILED_ATTEMPTS - 2)))

    def claim(self, agent: str, claim: Claim, *settlements: Settle) -> dict[str, Any]:
        request = self._build_options(
            claim, limit=claim.limit, prefetch=claim.prefetch, resumable=claim.resumable
        )
        response = self._exchange(agent, settlements, request)
        if settlements:  # The claim can return the reports that they cause.
            self.database.run(self.load_events)
        return {
            "results": list(map(_describe_result, response.settled)),
            "events": [self._receive(agent, orjson.loads(e)) for e in response.claimed.events],
            "reason": response.claimed.reason,
        }

    def resume(self, agent: str, request: Resume) -> list[Claimed]:
        held = {self.ids[name]: generation for name, generation in request.held.items()}
        failed = {self.ids[name]: Failure("failed", REASON) for name in request.failed}
        runs = ClaimRuns(held, [self.ids[name] for name in request.running], failed)
        with patch("restante.inbox.events.lapses.MAX_RETURNED_ATTEMPTS", MAX_RETURNED_ATTEMPTS):
            result = self._run(resume_claim, self.agents[agent], self._build_options(request), runs)
        return [self._receive(agent, orjson.loads(event)) for event in result.events]

    def _build_options(self, request: Claim | Resume, **options: Any) -> ClaimOptions:
        return ClaimOptions(
            projects=tuple(self.tenant.projects[slug] for slug in request.projects),
            lease_seconds=request.lease,
            claim_id=request.id,
            consumer=CONSUMER,
            **options,
        )

    def restart_worker(self, agent: str) -> int:
        return self._run(release_consumer, self.agents[agent], CONSUMER)

    def report_overdue(self) -> None:
        self._run(report_overdue_quarantines)

    def load_events(self, session: Session) -> tuple[dict[str, Any], dict[str, Any]]:
        """Name new events. Return all rows, and those in inboxes in sequence order, by name."""
        appended = session.execute(_EVENTS).all()
        scheduled = session.execute(select(ScheduledEvent.__table__)).all()
        # In the order of their IDs, an event gets its name before the reports about it.
        by_id = sorted([*appended, *scheduled], key=lambda row: row.event_id)
        rows = {self.identify(row): row for row in by_id}
        appended.sort(key=lambda row: row.sequence_number)
        self.arrival_order = [self.names[row.event_id] for row in appended]
        return rows, {name: rows[name] for name in self.arrival_order}

    def _receive(self, agent: str, event: dict[str, Any]) -> Claimed:
        """Check that a claimed event has a higher fence than all earlier claims in its key."""
        name = self._get_name(event["event_id"])
        if event["ordering_key"] is None:
            assert event["fence"] is None
        else:
            key = (agent, event["project"], event["ordering_key"])
            lease = (event["fence"], name, event["claim_generation"])
            last = self.fences.get(key, (0,))
            assert lease == last or lease[0] > last[0], f"The fence of {name} did not grow."
            self.fences[key] = lease
        answer = event.get("answer") and self._read_answer(event["answer"])
        answers = {key: self._read_answer(each) for key, each in event.get("answers", {}).items()}
        numbers = (event[field] for field in ("claim_generation", "attempts", "ordering_sequence"))
        steps = tuple(event.get("steps", {}).items())
        gap = event.get("ordering_gap", 0)
        return Claimed(name, *numbers, gap, answer, steps, answers, event["max_attempts"])

    def _read_answer(self, answer: dict[str, Any]) -> tuple[str, str, bool]:
        return self._get_name(answer["event_id"]), answer["status"], answer["redriven"]

    def _exchange(
        self, agent: str, settlements: Sequence[Settle], claim: ClaimOptions | None = None
    ) -> Any:
        built = list(map(self._build_settlement, settlements))
        (response,) = self._run(
            settle_and_claim, [ExchangeRequest(self.agents[agent], built, claim)]
        )
        return response

    def _build_settlement(self, settlement: Settle) -> Settlement:
        lease = (self.ids[settlement.event], settlement.generation)
        result = orjson.dumps(settlement.step_result)
        step = None if settlement.step is None else Step(settlement.step, result)
        return {
            "ack": Ack(*lease),
            "ask": Ack(*lease, ASK_FOR_INPUT),
            "release": Release(*lease, settlement.seconds or None),
            "fail": Release(*lease, settlement.seconds, Failure("failed", REASON)),
            "reject": Reject(*lease, REASON),
            "renew": Renew(*lease, settlement.seconds or None, step=step),
        }[settlement.action]

    def commit(self, agent: str, cursor: int) -> int:
        completed, has_more = self._run(commit_through, self.agents[agent], cursor, None)
        assert not has_more
        return completed

    def read(self, agent: str) -> dict[str, Any]:
        reader = self.agents[agent]
        request = ReadRequest(projects=tuple(self.tenant.projects.values()), limit=1000)
        page, stats = self._run(lambda s: (read_page(s, reader, request), load_stats(s, reader)))
        assert page.claimable == min(stats["claimable"], 100)
        counts = ("claimable", "scheduled", "pending", "claimed", "quarantined")
        return {
            "page": [(e["sequence_number"], e["status"]) for e in map(orjson.loads, page.events)],
            **{name: stats[name] for name in counts},
        }

    def explain(self, agent: str) -> dict[str, str]:
        """Read the receipts of an inbox, and check them against claims that are rolled back."""
        self.run_timers(agent)
        stored, _ = self.database.run(self.load_events)
        reasons = {
            name: self._run(get_receipt_with_reason, self.tenant.service, row.event_id)[
                "waiting_for"
            ]
            for name, row in stored.items()
            if row.recipient_id == self.ids[agent]
        }
        free = {name for name, reason in reasons.items() if reason == "agent"}
        taken: set[str] = set()
        with closing(self.database.new_session(delivery=True)) as session:
            options, is_held_back = self._build_options(Claim(), limit=100), True
            take = partial(claim, session, self.agents[agent], options)
            while is_held_back:  # Each idle worker takes one of the events that must run apart.
                options.consumer = f"idle-{len(taken)}"
                result = take()
                taken |= {self._get_name(orjson.loads(e)["event_id"]) for e in result.events}
                is_held_back = result.is_held_back
            has_reached_limit = bool(taken and take().reason)
        assert taken == free or (taken < free and has_reached_limit), (
            f"A claim took {taken} of {free}."
        )
        return {name: reason for name, reason in reasons.items() if reason}

    def pass_time(self, seconds: int) -> None:
        pass_time(self.database, seconds)

    def run_timers(self, agent: str) -> None:
        self.inboxes[agent].run_due()

    # Assignments and A2A tasks

    def assign(self, sender: str, work: Work) -> None:
        request = assignments.AssignmentRequest(
            project="p",
            payload=orjson.dumps({"label": work.label}),
            candidates=work.candidates and tuple(self.ids[agent] for agent in work.candidates),
            policy=RoutingPolicy(work.policy),
            sticky_key=work.sticky_key,
            deadline_seconds=work.deadline,
            unread_timeout_seconds=work.unread_timeout,
            max_candidates=work.max_candidates,
            report=frozenset(work.report),
        )
        self._register(work.label, self._run(assignments.assign, self.agents[sender], request))

    def cancel_assignment(self, label: str) -> bool:
        return self._run(assignments.cancel, self.tenant.service, self.ids[label], REASON)

    def reroute_unread(self, label: str) -> None:
        if self.ids[label] in self._run(rerouting.due_assignments, limit=1000):
            self._run(rerouting.run_timer, self.ids[label])

    def send_message(self, agent: str, task_label: str, label: str) -> None:
        task = self.tasks.get(task_label)
        fields = build_message(taskId=task and task.public_id, messageId=label)
        channel = self._open_channel(self.ids[agent])
        task = self._run(send_message, channel, CallerMessage.model_validate(fields))
        self.tasks[task_label] = task
        self._register(task_label, task.task_id)

    def cancel_task(self, label: str) -> None:
        task = self.tasks[label]
        self._run(cancel_task, self._open_channel(task.agent_id), task.public_id)

    def _open_channel(self, agent_id: bytes) -> Channel:
        return Channel(self.tenant.service, agent_id, (self.tenant.projects["p"],))

    # The room, memory and turns

    def post(self, author: str, label: str) -> int:
        content = orjson.dumps(label)
        return self._run(posts.add_post, self.agents[author], self.room, content, max_bytes=1000)

    def add_member(self, by: str, agent: str) -> None:
        self._run(rooms.add_member, self.agents[by], self.room, self.ids[agent])

    def remove_member(self, by: str, agent: str) -> None:
        self._run(rooms.remove_member, self.agents[by], self.room, self.ids[agent])

    def read_posts(self, agent: str, after: int, limit: int) -> tuple[list[tuple[int, str]], bool]:
        found, has_more = self._run(
            posts.list_posts, self.agents[agent], self.room, after=after, limit=limit
        )
        return [(post.number, self._get_name(post.author)) for post in found], has_more

    def write_memory(
        self, agent: str, writer: str, action: str, key: str, value: Any, if_version: int | None
    ) -> int:
        text = orjson.dumps(value)
        return memory_helpers.write(
            self.inboxes[agent],
            key,
            {"put": Put(text), "merge": Merge(text), "delete": Delete()}[action],
            by=None if writer == agent else self.memory_service,
            expect=if_version and memory_helpers.version(if_version),
        ).version

    def read_memory(self, agent: str, after: int) -> list[tuple[int, str, Any]]:
        entries = memory_helpers.since(self.inboxes[agent], after).entries
        return [(e.version, e.key, orjson.loads(e.value or b"null")) for e in entries]

    def read_state(self, agent: str) -> dict[str, Any]:
        state = memory_helpers.state(self.inboxes[agent])
        return {
            "cursor": state.cursor,
            "claimable": state.claimable,
            "revision": state.memory_revision,
            "memory": {e.key: (orjson.loads(e.value), e.version) for e in state.memory},
            "assignments": [self._get_name(item["assignment_id"]) for item in state.assignments],
        }

    def take_turn(
        self,
        agent: str,
        settlements: Sequence[Settle],
        messages: Sequence[Message],
        memory: dict[str, Any],
    ) -> None:
        built = list(map(self._build_settlement, settlements))
        turn = Turn(
            ack=[item for item in built if isinstance(item, Ack)],
            release=[item for item in built if isinstance(item, Release)],
            reject=[item for item in built if isinstance(item, Reject)],
            memory=[
                KeyWrite(
                    project=self.tenant.projects["p"], key=key, change=Put(orjson.dumps(value))
                )
                for key, value in memory.items()
            ],
            publish=list(map(self._build_publication, messages)),
        )
        self._run(take_turn, self.agents[agent], turn)

    # Administration

    def redrive(self, name: str, mode: str) -> None:
        self._triage(BulkAction.REDRIVE, [self.ids[name]], force=mode == "force")

    def amend(self, name: str, mode: str, label: str) -> None:
        payload = orjson.dumps({"label": label})
        self._triage(
            BulkAction.AMEND, [self.ids[name]], force=mode == "force", amended_payload=payload
        )

    def discard(self, name: str) -> None:
        self._triage(BulkAction.DISCARD, [self.ids[name]])

    def cancel_waiting(self, agent: str) -> None:
        filters = EventFilter(recipient_id=self.agents[agent].id)
        self._triage(BulkAction.CANCEL, select_waiting(self.database, self.admin, filters))

    def _triage(self, action: BulkAction, chosen: Any, **options: Any) -> None:
        request = BulkRequest(action=action, chosen=chosen, reason=REASON, **options)
        self._run(start_job, self.admin, request)
        self.run_jobs()

    def run_jobs(self) -> None:
        work_off(self.inboxes["ann"])

    def erase(self, name: str) -> str:
        return self._run(erase_event, self.admin, self.ids[name], REASON).status

    def remove_agent(self, agent: str) -> None:
        public_id = self.agents[agent].public_id
        self._run(set_status, self.admin, PrincipalKind.AGENT, public_id, ClientStatus.REMOVED)

    def restore(self) -> None:
        """Restore a backup that lacks nothing, and wait out the random backoff of its leases."""
        restore_inboxes(self.database)
        self.pass_time(TICK)

    def set_on_quarantine(self, policy: str) -> None:
        self._run(lambda s: s.execute(update(Project).values(on_quarantine=policy)))

    def set_limit(self, agent: str, name: str, value: int | None) -> None:
        self._run(change_agent, self.admin, self.agents[agent].public_id, {name: value})


def _describe_result(result: Any) -> str:
    if isinstance(result, StaleClaim):
        return f"stale: {result.members['reason']}"
    return result["status"] + (", cancel requested" if result.get("cancel_requested") else "")
