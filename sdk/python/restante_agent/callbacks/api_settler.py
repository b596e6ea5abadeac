"""Sending questions and turns through the API. They publish or write, so they need credentials."""

from __future__ import annotations

from restante_agent import errors
from restante_agent._internal.checks import check_client
from restante_agent._internal.http import RetryPolicy
from restante_agent._internal.logs import log
from restante_agent.callbacks.runtimes import Runtime
from restante_agent.client import AsyncApi, AsyncClient, BlockingAdapter, Client, run_blocking
from restante_agent.job import outcomes
from restante_agent.job.delivery import RunningDelivery
from restante_agent.types.outcomes import Action, Outage, Turn, Waiting
from restante_agent.worker import actions
from restante_agent.worker.outage import FIRST_WAIT_SECONDS

ADD_CREDENTIALS = (
    "which needs the credentials of the callback's agent. Set RESTANTE_URL, RESTANTE_CLIENT_ID and"
    " RESTANTE_CLIENT_SECRET for the receiver, run `restante-agent login`, or pass client= to"
    " Receiver."
)
_ATTEMPTS = 3
_MIN_TIMEOUT_SECONDS = 1.0


class ApiSettler:
    """Settles events with a client. If it was given none, it creates one on first use."""

    def __init__(self, client: Client | AsyncClient | None) -> None:
        if not isinstance(client, AsyncClient | None):
            check_client(client, Client, "Receiver")
        self._client = client

    async def settle(
        self, runtime: Runtime, delivery: RunningDelivery, action: Waiting | Turn
    ) -> Outage | None:
        """Send `action`. Return None if the lease has ended, or else the outcome to respond with."""
        name, event_id = "Turn" if isinstance(action, Turn) else "question", delivery.event.event_id
        try:
            client = await runtime.call(self.get_client)
            if isinstance(client, AsyncClient):
                await runtime.wait(_send(client, delivery, action))
            else:
                await runtime.call(run_blocking, _send(BlockingAdapter(client), delivery, action))
        except actions.RETRIED_ERRORS as error:
            reason = f"The receiver could not send the handler's {name}: {error}"
            return outcomes.make_outage(reason, errors.get_retry_after(error))
        except errors.RestanteError as error:
            # Members can read an outage, so only the log has details such as the saved logins.
            log.warning("Settling failed event_id=%s error=%s", event_id, error)
            if not _has_lease_ended(error):
                return Outage(f"The handler sent a {name}, {ADD_CREDENTIALS}")
        return None

    def get_client(self) -> Client | AsyncClient:
        """Return the client. Raises ConfigurationError if it has no credentials."""
        if self._client is None:
            client = Client()
            client.session.require_credentials()  # Otherwise, look for a login again next time.
            self._client = client
        return self._client


async def _send(client: AsyncApi, delivery: RunningDelivery, action: Action) -> None:
    # Give up in time to report an outage. A timeout of the callback could use an attempt.
    share_seconds = delivery.lease_remaining_ms / 1000 / (_ATTEMPTS + 2)
    client = client.with_options(
        timeout=min(client.session.read_seconds, max(share_seconds, _MIN_TIMEOUT_SECONDS)),
        max_retries=RetryPolicy(attempts=_ATTEMPTS, budget_seconds=share_seconds),
    )
    if (progress := delivery.unsent_progress) is not None:
        await client.renew(delivery.event.event_id, delivery.generation, progress=progress)
    if isinstance(ending := outcomes.get_ending(action), Outage):
        delay = ending.seconds or FIRST_WAIT_SECONDS  # A turn does not slow the callback.
        action = outcomes.replace_release(action, Outage(ending.reason, delay))
    await actions.settle_once(client, delivery, action)


def _has_lease_ended(error: errors.RestanteError) -> bool:
    """Return whether the claim is stale. With another agent's credentials, it is not found."""
    if isinstance(error, errors.TurnConflict):
        problems = (item.get("problem") or {} for item in error.failures)
        return any(str(problem.get("type")).endswith("stale-claim") for problem in problems)
    return isinstance(error, errors.StaleClaim)
