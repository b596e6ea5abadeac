"""A tenant whose member is notified of questions and alerts."""

from __future__ import annotations

from functools import partial

from restante.egress.policy import Policy
from restante.member_notifications.channels import find_channel, save_channel
from restante.member_notifications.notifier import Attempt, MemberNotifier
from restante.members.accounts import create_member
from restante.models.members import Member, MemberChannel, Role
from restante.models.types import not_null
from restante.questions.answerers import set_answerers
from restante.storage.transaction import Database
from restante_server.jobs.member_notifications import MemberNotificationJob
from tests.restante.member_notifications.receiver import URL, NotificationReceiver
from tests.support.factories import make_tenant, pass_time
from tests.support.serving import SECRET_KEY

CONSOLE = "https://restante.example.com"
ONE_QUESTION, ONE_ALERT = "1 question is waiting", "1 new item needs attention"


class Team:
    """A tenant with a worker, a question inbox, and a member who answers it and is notified."""

    def __init__(self, database: Database) -> None:
        self.database, self.receiver = database, NotificationReceiver()
        self.tenant = tenant = make_tenant(database)
        self.questions, self.worker = tenant.agent(), tenant.agent()
        self.questions.set_limits(name="approvals")
        self.worker.set_limits(name="reviewer")
        self.member = self.add_member("ops@example.com")
        inbox_id = self.questions.agent.public_id
        database.run(lambda s: set_answerers(s, tenant.admin, inbox_id, [self.member.email]))
        self.restart()

    def restart(self, key: str = SECRET_KEY) -> None:
        self.notifier = MemberNotifier(self.database, self.receiver.egress, [key], CONSOLE)

    def add_member(self, email: str, url: str = URL) -> Member:
        invite = partial(create_member, tenant_id=self.tenant.id, email=email, role=Role.OPERATOR)
        member = self.database.run(invite)
        self.save(member, url)
        return member

    def save(self, member: Member, url: str = URL, message_format: str = "ntfy") -> None:
        save = partial(save_channel, policy=Policy(), secret_keys=[SECRET_KEY])
        self.database.run(lambda s: save(s, member, message_format=message_format, url=url))

    @property
    def channel(self) -> MemberChannel:
        return not_null(self.database.run(lambda s: find_channel(s, self.member.id)))

    def ask(self, count: int = 1) -> None:
        self.questions.publish_many([self.questions.publication(type="secret.type")] * count)

    def quarantine(self, reason: str = "secret reason") -> bytes:
        event_id = self.worker.publish(type="secret.type").event_id
        self.worker.reject(self.worker.take_one(), reason)
        return event_id

    def run(self, passes: int = 3, seconds: float = 60) -> None:
        """Run the job several times, and let time pass before each run."""
        job = MemberNotificationJob(self.notifier)
        for _ in range(passes):
            pass_time(self.database, seconds)
            assert not job.run_once()["failed"]
        job.finish()

    def start_attempt(self) -> Attempt:
        self.ask()
        self.run(1)
        pass_time(self.database, 5)
        return not_null(self.notifier.check(self.member))
