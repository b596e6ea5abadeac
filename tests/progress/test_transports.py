"""Every transport passes the same progress scenarios."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from restante.egress.errors import FailureCause
from restante_agent import Outage
from restante_agent.outbox import relay
from restante_agent.webhook import Delivery
from tests.progress.endpoint import HOUR, Answer, Endpoint
from tests.progress.outbox import run_relay
from tests.progress.scenarios import SCENARIOS, Ending, Response, Service
from tests.progress.workers import PROGRAMS, run_worker
from tests.sdk.real_server import Server


@pytest.fixture(params=SCENARIOS)
def service(request: pytest.FixtureRequest) -> Service:
    return Service(SCENARIOS[request.param])


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    started = Server(tmp_path_factory.mktemp("progress"))
    yield started
    started.served.kill()


@pytest.fixture
def endpoint(endpoint: Endpoint, service: Service) -> Endpoint:
    """Return a callback's endpoint, with the scenario's events in its inbox."""
    scenario = service.scenario
    for number in range(len(scenario.events)):
        key = scenario.get_ordering_key(number)
        endpoint.publish(ordering_key=key, max_attempts=scenario.max_attempts)
    return endpoint


def assert_progress(service: Service, endings: list[Ending]) -> None:
    """Check that each healthy event completed once, and that each other one reached quarantine."""
    scenario, handled = service.scenario, service.list_handled()
    assert len(service.calls) > max(scenario.faults, default=0), "Not every fault has occurred."
    assert sorted(handled) == scenario.list_numbers(Response.OK)
    ordered = [number for number in handled if number in scenario.ordered]
    assert ordered == sorted(ordered)
    for number, (own, ending) in enumerate(zip(scenario.events, endings, strict=True)):
        if own is Response.OK:
            assert ending.status == "completed"
            assert ending.attempts <= 1 + service.calls.count((number, Response.ERROR))
        else:
            assert (ending.status, ending.attempts) == ("quarantined", scenario.max_attempts)
            assert ending.error


@pytest.mark.parametrize("program", PROGRAMS)
def test_worker_keeps_healthy_events_moving(
    program: str, service: Service, server: Server, tmp_path: Path
) -> None:
    assert_progress(service, run_worker(program, service, server, tmp_path))


def test_outbox_relay_keeps_healthy_rows_moving(
    service: Service, server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(relay, "MAX_BACKOFF_SECONDS", 0.001)
    assert_progress(service, run_relay(service, server, tmp_path))


@pytest.mark.quick
def test_callback_keeps_healthy_events_moving(service: Service, endpoint: Endpoint) -> None:
    answers: dict[Response, Answer] = {
        Response.OK: 204,
        Response.ERROR: 500,
        Response.SLOW: FailureCause.TIMEOUT,
        Response.LIMITED: 429,
        Response.DOWN: 500,
    }
    endpoint.handle = lambda number: answers[service.call(number)]
    endpoint.run(2 * HOUR)
    assert_progress(service, endpoint.list_endings())


def test_sdk_receiver_keeps_healthy_events_moving(service: Service, endpoint: Endpoint) -> None:
    def handle(delivery: Delivery) -> None:
        response = service.call(delivery.body["payload"]["number"])
        if response in (Response.DOWN, Response.LIMITED):
            raise Outage(response)
        if response is Response.ERROR:
            raise KeyError(response)

    def respond_or_time_out(number: int) -> Answer:
        response = respond(number)
        return FailureCause.TIMEOUT if service.calls[-1][1] is Response.SLOW else response

    endpoint.use_sdk(handle)
    respond, endpoint.handle = endpoint.handle, respond_or_time_out
    endpoint.run(2 * HOUR)
    assert_progress(service, endpoint.list_endings())
