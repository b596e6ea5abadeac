"""The steps and questions of one run, and what becomes of them when the handler has ended."""

from __future__ import annotations

from contextlib import nullcontext, suppress

import anyio

from restante_agent import errors
from restante_agent._internal.event_loops import wait_until_done
from restante_agent.job.error_copies import list_causes
from restante_agent.job.questions import Questions
from restante_agent.job.state import RunState, StepDelivery
from restante_agent.job.steps import Steps
from restante_agent.job.store import StepStore
from restante_agent.types import StopReason
from restante_agent.types.outcomes import Ack, Ending, Reject, Release, Waiting

_STOPS_WITH_A_LEASE = (None, StopReason.SHUTDOWN)


class Job:
    """The parts of a run that has called `step` or `ask`, or whose event has an answer."""

    def __init__(self, delivery: StepDelivery, store: StepStore) -> None:
        self.state = RunState(delivery, store)
        self.calls = self.state.calls
        self.steps, self.questions = Steps(self.state), Questions(self.state)

    async def finish(self, failure: object, ending: Ending | None, *, is_async: bool) -> None:
        """Wait for the steps that the handler has left behind, and save what the next run needs.

        For example, `asyncio.gather` leaves the other steps running when one of them fails.

        Args:
            failure: The error or the outcome with which the handler has ended.
            ending: What that does to the event, or None if the handler has lost its lease.
            is_async: Whether the run is in an event loop.

        """
        state, calls = self.state, self.calls
        try:
            if not isinstance(ending, Ack | None) and calls.raised is None:
                self._ask_for_retry(failure, is_rejection=isinstance(ending, Reject))
            calls.end()
            await calls.wait_for_steps(is_async=is_async)
            if isinstance(calls.cause, Waiting):
                self.questions.add_suspects(calls.cause)
            if state.delivery.stop_reason in _STOPS_WITH_A_LEASE:
                is_complete = isinstance(ending, Ack) and calls.cause is None
                self._save_held(is_complete=is_complete)
                if not is_complete and state.has_unsaved_failures():
                    await self._save_failures(is_async=is_async)
        finally:
            await self._wait_for_store(is_async=is_async)

    async def _wait_for_store(self, *, is_async: bool) -> None:
        """Wait until each finished step is saved or cannot be, even during a cancellation."""
        for work in filter(None, (self.state.saves.last, self.state.preparing)):
            with anyio.CancelScope(shield=True) if is_async else nullcontext():
                await wait_until_done(work, is_async=is_async)

    def _ask_for_retry(self, failure: object, *, is_rejection: bool) -> None:
        state, causes = self.state, list_causes(failure)
        if refusal := state.unread.find_abandoned(causes):
            self.calls.record(refusal)
            return
        may_be_own = self.calls.cause is None and state.delivery.stop_reason is None
        with self.calls.lock:
            state.failures.ask_for_retry(causes, None, may_be_own=may_be_own)
            if is_rejection and not state.store.is_test:
                state.failures.defer_until_redrive()

    def _save_held(self, *, is_complete: bool) -> None:
        """Save the held results, except those that would make the next run fail too."""
        with self.calls.lock:
            remaining = [held for in_step in self.state.held.values() for held in in_step]
        for held in remaining:
            if is_complete or not held.has_failed:
                self.state.save_held(held)

    async def _save_failures(self, *, is_async: bool) -> None:
        calls, cause = self.calls, self.calls.cause
        if isinstance(
            cause, Waiting
        ):  # Without its failures, the next run could miss the question.
            calls.raised = None
        saving = self.state.save_failures(has_ended=isinstance(cause, Waiting | Release))
        with suppress(Exception, errors.HandlerExit):  # It has interrupted the run.
            await self.state.wait_for(saving, is_async=is_async)
