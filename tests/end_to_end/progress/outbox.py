"""Run a scenario on the outbox relay. The service is a gateway in front of a real server."""

from __future__ import annotations

import json
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import httpx2

from restante_agent.outbox.poison import list_poison
from restante_agent.outbox.relay import Relay
from tests.end_to_end.progress.scenarios import Ending, Service, ServiceResponse
from tests.sdk.python.outbox.relaying import InterceptingTransport, Outbox, Recipient, is_publish
from tests.sdk.python.real_server import SdkServer

_STATUSES = {ServiceResponse.ERROR: 500, ServiceResponse.LIMITED: 429, ServiceResponse.DOWN: 502}


def run_relay(service: Service, server: SdkServer, folder: Path) -> list[Ending]:
    """Commit the scenario's events as rows, and relay them. The poison table counts as quarantine."""
    scenario, inbox, network = service.scenario, Recipient(server), InterceptingTransport()
    network.hook = partial(_intercept, service)
    numbers = range(len(scenario.events))
    with ExitStack() as stack:
        outbox = Outbox(f"sqlite:///{folder}/shop.db", stack)
        for number in numbers:
            row = inbox.message(number, ordering_key=scenario.get_ordering_key(number))
            outbox.add(**{str(number): row})
        http = httpx2.Client(transport=network)
        client = stack.enter_context(inbox.account.client(http_client=http, state_dir=folder))
        Relay(
            client,
            outbox.database,
            poll_seconds=0.001,
            retention_seconds=3600,
            max_attempts=scenario.max_attempts,
        ).run(until_empty=True)
        errors = {int(row.idempotency_key): row.error for row in list_poison(outbox.database)}
        failures = dict(
            outbox.database.fetch("SELECT idempotency_key, attempts FROM restante_outbox")
        )
    assert inbox.read_labels() == [number for number in numbers if number not in errors]
    return [
        Ending("quarantined", int(errors[number].split()[1]), errors[number])  # "Attempt 2 of 2"
        if number in errors
        else Ending("completed", failures[str(number)] + 1, None)
        for number in numbers
    ]


def _intercept(service: Service, request: httpx2.Request) -> httpx2.Response | None:
    if not is_publish(request):
        return None
    body = json.loads(request.content)
    payloads = [row["payload"] for row in body.get("events", [body])]
    numbers = [payload["label"] for payload in payloads if payload]
    if not body.get("outbox_probe"):
        response = _call_for_batch(service, numbers)
    elif service.is_down:
        response = ServiceResponse.DOWN
    else:
        response = service.scenario.events[numbers[0]] if numbers else ServiceResponse.OK
    if response is ServiceResponse.SLOW:
        raise httpx2.ReadTimeout("The gateway is slow.")
    return (
        None
        if response is ServiceResponse.OK
        else httpx2.Response(_STATUSES[response], html="Error")
    )


def _call_for_batch(service: Service, numbers: list[int]) -> ServiceResponse:
    """Call the service for each row. If one fails, the request fails, so none of them was handled."""
    start = len(service.calls)
    for number in numbers:
        if (response := service.call(number)) is not ServiceResponse.OK:
            service.calls[start:] = [(called, response) for called, _ in service.calls[start:]]
            return response
    return ServiceResponse.OK
