"""Ask a person to approve a harness's tool calls."""

from __future__ import annotations

from uuid import uuid4

from restante_agent import Client, StaleClaim
from restante_agent.types import ClaimedEvent, EventDetail
from restante_agent.worker.delivery import WorkerDelivery
from tests.sdk.python.harness.workstation import Workstation, list_descendants
from tests.sdk.python.logins import InvitedMember
from tests.sdk.python.real_server import SdkServer
from tests.support.processes import Process, is_running
from tests.support.scripted_model import ToolCall
from tests.support.waiting import wait_until

EMAIL = "approver@example.com"


def append(word: str) -> ToolCall:
    return "Bash", {"command": f"echo {word} >> calls"}


class DeliveryWithoutWorker(WorkerDelivery):
    """A delivery that renews its own lease in order to confirm it."""

    def __init__(self, event: ClaimedEvent, client: Client) -> None:
        super().__init__(event)
        self._client = client

    def confirm_lease(self) -> bool:
        try:
            self._client.renew(self.event.event_id, self.generation)
        except StaleClaim:
            return False
        return True


class Questions:
    """A question inbox, with the person who answers it and the workstation that asks."""

    def __init__(self, server: SdkServer, station: Workstation, person: InvitedMember) -> None:
        self.server, self.station, self.person = server, station, person
        self.name = f"approvals-{uuid4().hex}"
        self.inbox = station.stack.enter_context(server.named_agent(self.name).client())
        self.seen: set[str] = set()
        self.set_people(EMAIL)

    def set_people(self, *emails: str) -> None:
        self.server.administer("PATCH", f"agents/{self.inbox.agent_id}", answered_by=list(emails))

    def listen(self, *options: str) -> Process:
        approvals = f"--approvals={self.name}"
        return self.station.listen("claude", "--folder=work", "--tools=Bash", approvals, *options)

    def list_ids(self) -> set[str]:
        page = self.station.client.receipts.list(recipient=self.inbox.agent_id, limit=100)
        return {receipt.event_id for receipt in page.events}

    def wait_for_next(self) -> EventDetail:
        (question_id,) = wait_until(lambda: self.list_ids() - self.seen, "a question")
        self.seen.add(question_id)
        return self.inbox.events.get(question_id)

    def answer(self, question: EventDetail, decision: str, **fields: str) -> None:
        csrf = self.person.page.all("input", name="csrf")[0].attributes["value"]
        self.person.post(f"/questions/{question.event_id}", csrf=csrf, decision=decision, **fields)

    def get_status(self, question: EventDetail) -> str:
        return self.station.client.receipts.get(question.event_id).status

    def read_calls(self) -> list[str]:
        path = self.station.folder / "calls"
        return path.read_text().split() if path.exists() else []

    def kill_while_waiting(self) -> tuple[str, EventDetail]:
        """Kill a listener that asks to append `one`. Return the event's ID and the question."""
        self.station.call_tools(append("one"))
        listener, event_id = self.listen(), self.station.publish()
        wait_until(lambda: "Waiting for approval" in listener.tail(), "the question")
        children = list_descendants(listener)
        listener.kill()
        wait_until(lambda: not any(map(is_running, children)), "the harness to end")
        return event_id, self.wait_for_next()
