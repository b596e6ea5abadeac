"""Notify members in the background. Each message has its own thread, so no receiver delays another."""

from __future__ import annotations

from concurrent.futures import Future, ThreadPoolExecutor, wait

from restante.errors import CommitsLost
from restante.member_notifications.notifier import Attempt, MemberNotifier
from restante.models.members import MemberChannel
from restante.storage.due import DueQuery
from restante_server.jobs.base import Job, JobResult, log_failure

MEMBERS_PER_PASS = 20
"""The job always pauses after a pass, so this limits its load on the database."""
MAX_THREADS = 600
"""More than the passes can start before the first request times out. Threads start on demand."""
SHUTDOWN_SECONDS = 3.0


class MemberNotificationJob(Job):
    """A job that checks the due members and sends their messages.

    If the job was not started as a loop, `run_once` waits for the messages to be sent.
    """

    def __init__(self, notifier: MemberNotifier) -> None:
        due = DueQuery(MemberChannel.due_at)
        super().__init__(notifier.database, "member_notifications", 5.0, due=due)
        self._notifier = notifier
        self._threads = ThreadPoolExecutor(MAX_THREADS, thread_name_prefix="restante-notify")
        self._sending: list[Future[None]] = []

    def finish(self) -> None:
        wait(self._sending, SHUTDOWN_SECONDS)  # A message without a recorded result is sent again.
        self._threads.shutdown(wait=False)

    def run_once(self) -> JobResult:
        self._sending = [future for future in self._sending if not future.done()]
        result = {"messages": 0, "failed": 0}
        members = self._notifier.list_due(MEMBERS_PER_PASS)
        for member in members:
            try:
                attempt = self._notifier.check(member)
            except CommitsLost:
                raise
            except Exception as error:  # noqa: BLE001 - One tenant's data must not stop the others.
                result["failed"] += 1
                message = "Could not check a member's questions and alerts."
                log_failure(message, "member_check_failed", error, member=member.public_id)
                self._notifier.postpone(member)
                continue
            if attempt is not None:
                result["messages"] += 1
                self._sending.append(self._threads.submit(self._send, attempt))
        if not self.is_looping:
            wait(self._sending)
        return result

    def _send(self, attempt: Attempt) -> None:
        try:
            self._notifier.send(attempt)
        except Exception as error:  # noqa: BLE001 - Nothing else would report it.
            message = "Could not finish a notification. It will be sent again."
            log_failure(message, "member_notification_failed", error)
