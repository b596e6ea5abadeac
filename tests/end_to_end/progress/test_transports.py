"""Every transport passes the same progress scenarios."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from restante.egress.errors import FailureCause
from restante_agent.outbox import relay
from tests.end_to_end.progress.endpoint import HOUR, Answer, Endpoint
from tests.end_to_end.progress.handler import handle
from tests.end_to_end.progress.outbox import run_relay
from tests.end_to_end.progress.receivers import RECEIVERS, CallbackServer
from tests.end_to_end.progress.scenarios import (
    SCENARIOS,
    Ending,
    Scenario,
    Service,
    ServiceResponse,
)
from tests.end_to_end.progress.workers import (
    PATIENCE_SECONDS,
    PROGRAMS,
    VERBS,
    run_worker,
    serve_service,
    start_agent,
)
from tests.support.waiting import wait_until


@pytest.fixture(params=SCENARIOS)
def service(request: pytest.FixtureRequest) -> Service:
    return Service(SCENARIOS[request.param])


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CallbackServer]:
    started = CallbackServer(tmp_path_factory.mktemp("progress"))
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
    assert sorted(handled) == scenario.list_numbers(ServiceResponse.OK)
    ordered = [number for number in handled if number in scenario.ordered]
    assert ordered == sorted(ordered)
    for number, (own, ending) in enumerate(zip(scenario.events, endings, strict=True)):
        if own is ServiceResponse.OK:
            assert ending.status == "completed"
            assert ending.attempts <= 1 + service.calls.count((number, ServiceResponse.ERROR))
        else:
            assert (ending.status, ending.attempts) == ("quarantined", scenario.max_attempts)
            assert ending.error


@pytest.mark.parametrize("program", PROGRAMS)
def test_worker_keeps_healthy_events_moving(
    program: str, service: Service, server: CallbackServer, tmp_path: Path
) -> None:
    assert_progress(service, run_worker(program, service, server, tmp_path))


@pytest.mark.long_simulation(reason="A callback pauses for up to a minute on the real clock.")
@pytest.mark.parametrize("program", ["fastapi_receiver.py", "receiver.mjs"])
def test_real_receiver_keeps_healthy_events_moving(
    program: str, service: Service, tmp_path: Path
) -> None:
    server = CallbackServer(tmp_path)  # A shared server would reach its limit of challenges.
    try:
        assert_progress(service, run_worker(program, service, server, tmp_path))
    finally:
        server.served.kill()


@pytest.mark.parametrize("program", ["thread_worker.py", "worker.mjs", *RECEIVERS])
def test_same_handler_returns_fails_and_asks_as_a_worker_and_as_a_receiver(
    program: str, server: CallbackServer, tmp_path: Path
) -> None:
    account = server.agent(*VERBS)
    service = Service(Scenario([ServiceResponse.OK, ServiceResponse.ERROR, ServiceResponse.OK]))
    with server.agent().client() as peer, serve_service(service) as url:
        good, bad, asking = (
            peer.publish(account.client_id, payload, max_attempts=1).event_id
            for payload in ({}, {}, {"ask": peer.agent_id})
        )
        with start_agent(program, server, account, tmp_path, url):
            (question,) = wait_until(lambda: peer.claim().events, "the question")
            assert question.causation_id == asking
            assert peer.receipts.get(asking).progress == {"step": "asking"}
            peer.ack(question.event_id, question.claim_generation, result="yes")
            assert peer.wait_for_result(asking, timeout=PATIENCE_SECONDS) == "yes"
            assert peer.wait_for_result(good, timeout=PATIENCE_SECONDS) == 404
            assert peer.receipts.get(bad, wait_seconds=30).status == "quarantined"
    code = "KeyError" if program.endswith(".py") else "RangeError"
    quarantined = server.command.json("quarantine", "show", bad, "--tenant", server.tenant)
    assert quarantined["last_error"]["code"] == code
    assert f"handler{Path(program).suffix}" in server.read_trace(bad)


def test_outbox_relay_keeps_healthy_rows_moving(
    service: Service, server: CallbackServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(relay, "MAX_BACKOFF_SECONDS", 0.001)
    assert_progress(service, run_relay(service, server, tmp_path))


@pytest.mark.quick
def test_callback_keeps_healthy_events_moving(service: Service, endpoint: Endpoint) -> None:
    answers: dict[ServiceResponse, Answer] = {
        ServiceResponse.OK: 204,
        ServiceResponse.ERROR: 500,
        ServiceResponse.SLOW: FailureCause.TIMEOUT,
        ServiceResponse.LIMITED: 429,
        ServiceResponse.DOWN: 503,
    }
    endpoint.handle = lambda number: answers[service.call(number)]
    endpoint.run(2 * HOUR)
    assert_progress(service, endpoint.list_endings())


def test_sdk_receiver_keeps_healthy_events_moving(
    service: Service, endpoint: Endpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    def respond_or_time_out(number: int) -> Answer:
        response = respond(number)
        return FailureCause.TIMEOUT if service.calls[-1][1] is ServiceResponse.SLOW else response

    endpoint.use_sdk(handle)
    respond, endpoint.handle = endpoint.handle, respond_or_time_out
    service.has_finished.set()  # A slow call takes only simulated time.
    with serve_service(service) as url:
        monkeypatch.setenv("SERVICE_URL", url)
        endpoint.run(2 * HOUR)
    assert_progress(service, endpoint.list_endings())
