"""The event handler of `listen --harness`."""

from __future__ import annotations

import re
import time
from dataclasses import asdict, dataclass
from functools import partial

from restante_agent._internal.handler_context import EVENT_ID_VARIABLE, PROJECT_VARIABLE
from restante_agent._internal.logs import log
from restante_agent._json import parse_result
from restante_agent.errors import RestanteError
from restante_agent.runner.harnesses.approvals import EventApprovals, ask_with_effects
from restante_agent.runner.harnesses.base import Harness, Run
from restante_agent.runner.harnesses.process import HarnessProcess
from restante_agent.runner.listener.environment import cut_at_secret
from restante_agent.runner.listener.questions import ApprovalInbox
from restante_agent.runner.listener.record_store import hash_json
from restante_agent.types import ClaimedEvent, FailureOutcome, RunReport
from restante_agent.types.outcomes import Ack, AttemptFailed, Outage, Reject
from restante_agent.untrusted import describe_sender, encode_event, fence
from restante_agent.worker.delivery import WorkerDelivery

EXIT_SECONDS = 10.0
"""How long a harness gets to save its conversation after its last record."""
TRY_AGAIN = (
    "Try again to handle the latest event above."
    " An aborted permission request was not declined, so repeat its call exactly."
)
"""When the listener is killed, Claude Code tells the model that its open request was aborted."""
MAX_DENIED_TOOLS = 20
_TOOL_NAME = re.compile(r"[\w.-]{1,100}", re.ASCII)
_TOO_LONG = re.compile(r"too (long|large)|maximum length|context window")
_KEY = re.compile(r"\bsk-[\w-]+|[\w-]{32,}|[A-Za-z\d]{20,}", re.ASCII)
"""A word that may be a key. The listener does not know a key that a helper command supplies."""
_CONVERSATION_ID = re.compile(r"\w[\w-]{0,99}")


@dataclass(frozen=True, slots=True, repr=False)
class HarnessHandler:
    """An event handler that runs a harness and returns its answer."""

    harness: Harness
    prompt: str
    timeout_seconds: float
    inbox: ApprovalInbox | None
    event_text: str | None = None  # Fenced text that the model gets instead of the whole event.

    def __call__(self, delivery: WorkerDelivery) -> Ack | Reject:
        approvals = None
        try:
            self.harness.store.prune()
            if self.inbox is not None:
                approvals = EventApprovals(self.inbox, self.harness, delivery)
            run = self._converse(delivery, approvals)
        except (OSError, RestanteError) as error:  # For example, the disk is full.
            raise Outage(f"Cannot run {self.harness.title}: {error}") from error
        finally:
            if approvals is not None:
                approvals.questions.cancel()
        if run.answer is not None:
            try:
                return Ack(parse_result(run.answer))
            except ValueError:
                return Ack(run.answer or None)
        if run.is_over_budget:  # Each retry would cost as much again.
            reason = "The run reached the listener's --max-cost. Raise it, and redrive the event."
            log.warning("%s event_id=%s", reason, delivery.event.event_id)
            return Reject(reason)
        message = f"{self.harness.title}: {run.error}"
        if run.is_outage or run.conversation_id is None:  # The event cannot prevent a start.
            raise Outage(message, run.resets_at and run.resets_at - time.time())
        # The sender reads an attempt's error, and this text can contain keys and local paths.
        log.warning("The harness failed event_id=%s error=%r", delivery.event.event_id, message)
        reason = "It is too long." if _TOO_LONG.search(message) else "The console shows why."
        raise AttemptFailed(
            "harness_error",
            f"{self.harness.title} could not handle the event. {reason}",
            trace=cut_at_secret(_KEY.sub("***", " ".join(message.split()))),
        )

    def _converse(self, delivery: WorkerDelivery, approvals: EventApprovals | None) -> Run:
        """Continue the event's conversation, or start a new one if that is impossible."""
        event, store = delivery.event, self.harness.store
        key = self._get_key(event)
        saved = store.get(key)
        earlier_id = saved["id"] if _CONVERSATION_ID.fullmatch(str(saved.get("id", ""))) else None
        preface = self.harness.load_instructions().text
        ending = preface and f"End of the folder's instructions, version {hash_json(preface)[:16]}."
        preface = preface and f"{preface}{ending}\n\n"
        # A random marker in the last line identifies this copy in a transcript. That of
        # `render_untrusted` would also match an earlier event with the same content.
        fenced = self.event_text or fence(encode_event(event), source=describe_sender(event))
        message = f"{self.prompt}\n\n{fenced}"
        content = hash_json([self.prompt, event.event_id, event.payload, ending])
        marker = message.splitlines()[-1]
        sent = {"content": content, "marker": marker, "instructions": ending, "messages": None}
        if earlier_id:
            is_retry = saved.get("content") == content
            if is_retry and self.harness.has_message(earlier_id, saved["marker"]):
                text = TRY_AGAIN
            else:
                is_same = ending and saved.get("instructions") == ending
                is_known = is_same and self.harness.has_message(earlier_id, ending)
                text, saved = message if is_known else preface + message, saved | sent
                store.put(key, saved)
            run = self._run(delivery, approvals, text, earlier_id)
            if run.answer is not None or run.has_output or run.is_outage or run.is_over_budget:
                return run
            log.warning(
                "Starting a new conversation, because the earlier one cannot continue."
                " event_id=%s error=%r",
                event.event_id,
                run.error,
            )
        store.put(key, saved | sent)
        run = self._run(delivery, approvals, preface + message, None)
        if run.answer is None and not run.has_output:
            store.put(key, saved)  # The new conversation is no better than the earlier one.
        return run

    def _get_key(self, event: ClaimedEvent) -> list[str | None]:
        """Identify the event's conversation. The store belongs to one server and one agent."""
        sender = event.producer
        # The server's own events carry text from any number of senders.
        if event.ordering_key is None or sender is None or sender.kind == "server":
            return [self.harness.program, event.event_id]
        return [self.harness.program, event.project, sender.kind, sender.id, event.ordering_key]

    def _run(
        self,
        delivery: WorkerDelivery,
        approvals: EventApprovals | None,
        message: str,
        conversation_id: str | None,
    ) -> Run:
        """Run one process until it has ended. The outcome has either an answer or an error."""
        run, event = Run(), delivery.event
        variables = {EVENT_ID_VARIABLE: event.event_id, PROJECT_VARIABLE: event.project}
        process = self.harness.start(run, message, conversation_id, variables)
        is_in_time = False
        try:
            process.follow_lease(delivery)
            is_in_time = self._follow(delivery, approvals, process, run)
        finally:
            if not is_in_time:
                process.terminate()
            process.close_input()
            code = process.wait(EXIT_SECONDS)
            self.harness.finish(run, process)
            self._report(delivery, run)
        if run.answer is not None:
            return run
        delivery.raise_if_stopped()
        if not is_in_time and self.harness.servers and run.conversation_id is None:
            run.note_unconnected([(" or ".join(self.harness.servers), "--timeout has passed")])
        if not is_in_time and not run.is_outage and not run.has_output:
            silence = f"The provider sent nothing within --timeout ({self.timeout_seconds:g} s)."
            run.note_error(silence, is_outage=True)
        if not is_in_time and not run.is_outage:
            message = f"{self.harness.title} timed out after {self.timeout_seconds:g} s."
            raise AttemptFailed("timeout", message, outcome=FailureOutcome.UNKNOWN)
        if run.error is None:
            ending = f"The process ended without an answer (exit code {code})."
            if run.conversation_id and code != 1:  # It was killed, and its conversation is intact.
                raise AttemptFailed("harness_error", ending, outcome=FailureOutcome.UNKNOWN)
            errors = re.findall(r"(?im)^error: (.+)", process.error_text)
            lines = errors or process.error_text.splitlines() or [ending]
            run.note_error(lines[-1], is_outage=False)
        run.error = run.error and process.hide_secrets(run.error)
        return run

    def _report(self, delivery: WorkerDelivery, run: Run) -> None:
        """Report the usage, and any undone work, because the event can complete all the same."""
        title, event_id = self.harness.title, delivery.event.event_id
        delivery.run = report = _build_report(run)
        cost = None if report.cost_usd is None else f"{report.cost_usd:.4f}"
        facts = asdict(run.usage) | {"cost_usd": cost, "session_id": report.session_id}
        known = "".join(f" {name}={value}" for name, value in facts.items() if value is not None)
        log.info("%s has ended event_id=%s%s", title, event_id, known)
        for tool in report.denied_tools or ():
            remedy = self.harness.explain_denial(tool)
            log.warning("%s denied a call of %s. %s event_id=%s", title, tool, remedy, event_id)
        if run.answer is not None and not run.answer.strip():
            log.warning("%s gave an empty answer. Check the prompt. event_id=%s", title, event_id)

    def _follow(
        self,
        delivery: WorkerDelivery,
        approvals: EventApprovals | None,
        process: HarnessProcess,
        run: Run,
    ) -> bool:
        """Read the process's records into `run`. Return False if the timeout passes first."""

        def is_abandoned() -> bool:
            return delivery.stopped or process.has_exited

        store, key = self.harness.store, self._get_key(delivery.event)
        run.messages = store.get(key).get("messages") or []
        deadline, saved = self.timeout_seconds, None
        while not run.has_ended and (record := process.read_record()) is not None:
            logged = len(run.steps)
            request = self.harness.read(record, run, process)
            for step in run.steps[logged:]:
                log.info("Tool call event_id=%s step=%r", delivery.event.event_id, step)
            delivery.run = _build_report(run)
            # After an interruption, the model continues and does not repeat what it has written.
            undelivered = [*filter(None, run.messages)] if run.answer is None else None
            progress = {"id": run.conversation_id, "messages": undelivered}
            if run.conversation_id and progress != saved:
                store.put(key, store.get(key) | (saved := progress))
            remaining = deadline - process.running_time.read()
            if remaining <= 0:
                return run.has_ended
            if request is not None and not is_abandoned():
                if approvals is None:
                    request.deny("Nobody is available to approve this call.")
                else:
                    ask = partial(approvals.decide, is_abandoned=is_abandoned)
                    ask_with_effects(request, self.harness.folder, ask)
                deadline = process.running_time.read() + remaining
        return True


def _build_report(run: Run) -> RunReport:
    denied = {tool if _TOOL_NAME.fullmatch(tool) else "unknown" for tool in run.denied_tools}
    has_id = _CONVERSATION_ID.fullmatch(run.conversation_id or "")
    return RunReport(
        step=run.steps[-1] if run.steps else None,
        session_id=run.conversation_id if has_id else None,
        denied_tools=tuple(sorted(denied)[:MAX_DENIED_TOOLS]),
        **asdict(run.usage),
    )
