"""Mutation tests for the guards of the inbox engine.

For each mutant, the related tests run on SQLite until one fails. A surviving mutant indicates an
untested rule.
"""

from __future__ import annotations

import inspect
import signal
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import pytest

from restante import lifecycle
from restante.inbox.leasing import claim, commit, fence, settle
from restante.inbox.state import cancel, ordering, retention, timers, transitions
from restante.quarantine import redrive
from tests.restante import test_combined_features
from tests.restante.event_states import create_event_in_every_state
from tests.restante.inbox.leasing import (
    test_ack,
    test_ask,
    test_claim,
    test_commit,
    test_exchange,
    test_reject,
    test_release,
    test_renew,
    test_resume,
    test_settle_many,
)
from tests.restante.inbox.state import (
    test_cancel,
    test_member_actions,
    test_ordering_key,
    test_rechecks_under_lock,
    test_reports,
    test_retention,
    test_timers,
)
from tests.restante.mutants import in_place_of, mutants
from tests.restante.quarantine import test_redrive
from tests.support.databases.per_worker import TestDatabase, empty_tables
from tests.support.factories import make_tenant
from tests.support.stopped_clock import stop_database_clock

pytestmark = pytest.mark.slow

Scenario = Callable[..., Any]

MAX_CPU_SECONDS = 15.0
"""Some mutants send a test into an endless loop. A test that computes for this long has failed."""


def scenarios_of(*modules: Any) -> list[Scenario]:
    """Return each test case in the modules, with those that need `events_by_state` last."""
    found: list[Scenario] = []
    for module in modules:
        for name, test in vars(module).items():
            if name.startswith("test_") and callable(test):
                found += expand_parameters(test)
    return sorted(found, key=lambda test: "events_by_state" in inspect.signature(test).parameters)


def expand_parameters(test: Scenario) -> list[Scenario]:
    found = [test]
    for mark in getattr(test, "pytestmark", []):
        if mark.name != "parametrize":
            continue
        names = (
            [n.strip() for n in mark.args[0].split(",")]
            if isinstance(mark.args[0], str)
            else mark.args[0]
        )
        found = [
            partial(case, **dict(zip(names, values if len(names) > 1 else [values], strict=True)))
            for case in found
            for values in mark.args[1]
        ]
    return found


GUARDS: dict[Callable[..., Any], tuple[Any, ...]] = {
    lifecycle.check_fence: (test_ack, test_timers, test_release, test_renew),
    lifecycle.next_state: (
        test_ask,
        test_release,
        test_resume,
        test_cancel,
        test_redrive,
        test_combined_features,
    ),
    lifecycle._is_exempt: (test_ask, test_rechecks_under_lock, test_cancel, test_commit),
    lifecycle._find_ending: (test_ask, test_release, test_reject, test_combined_features),
    fence.lock_for_settle: (test_ack, test_settle_many, test_exchange),
    fence.get_own_event: (test_ack,),
    fence._own: (test_ack, test_exchange),
    settle._settle_batch: (test_ack, test_settle_many),
    settle._decide: (test_ask, test_release, test_reject),
    settle._refuse: (test_ask, test_ack),
    settle._was_acked_by: (test_ack,),
    transitions.decide: (
        test_ask,
        test_resume,
        test_release,
        test_timers,
        test_reject,
        test_reports,
    ),
    transitions._build_columns: (test_ask, test_release, test_redrive, test_member_actions),
    transitions._advance_keys: (test_ordering_key, test_redrive),
    ordering.advance_keys: (test_ordering_key, test_redrive),
    timers._run_batch: (test_rechecks_under_lock, test_timers),
    timers._decide_timer: (test_rechecks_under_lock, test_timers),
    cancel.withdraw: (test_cancel, test_rechecks_under_lock),
    cancel.check_visible: (test_cancel,),
    cancel.check_producer: (test_cancel,),
    claim._fit_page: (test_claim,),
    commit.commit_through: (test_commit,),
    commit.complete_unclaimed: (test_commit, test_rechecks_under_lock),
    redrive.redrive: (test_redrive,),
    redrive.lock_quarantined: (test_redrive, test_rechecks_under_lock),
    redrive.get_quarantined: (test_redrive,),
    retention.advance_oldest_cursor: (test_retention, test_rechecks_under_lock),
    retention._keeps_pending_events: (test_retention,),
    retention.archive: (test_retention, test_rechecks_under_lock, test_ordering_key, test_reports),
}

# Mutants that SQLite tests cannot distinguish from the original, with the reason.
EQUIVALENT_MUTANTS: dict[tuple[str, str], str] = {
    (
        "lock_for_settle",
        "never `retry_count(session)`",
    ): "how rows are locked: tests/databases/races",
    ("lock_for_settle", "never `found`"): "only changes which clock is read",
    ("_refuse", "without `locked.rows.get(event_id)`"): "saves statements",
    ("withdraw", "without `locked.rows.get(event_id)`"): "saves statements",
    ("_fit_page", "without `0`"): "False is 0",
    ("_advance_keys", "never `not keyed`"): "saves time",
    ("_run_batch", "never `not candidates`"): "saves statements",
    ("archive", "never `not candidates`"): "saves statements",
}


@pytest.fixture
def sqlite(tables_on: Callable[[str], tuple[str, Any]]) -> Any:
    return tables_on("sqlite")


@pytest.mark.long_simulation(reason="runs other tests again for each mutant")
@pytest.mark.parametrize(
    "function", GUARDS, ids=lambda f: f"{f.__module__.split('.')[-1]}.{f.__name__}"
)
@pytest.mark.timeout(300)
def test_every_guard_mutant_fails_a_test(function: Callable[..., Any], sqlite: Any) -> None:
    scenarios = scenarios_of(*GUARDS[function])
    survivors, detectors, wasted_seconds = [], set(), defaultdict[Scenario, float](float)
    for description, variant in mutants(function):
        if is_equivalent(description):
            continue
        with in_place_of(function, variant):
            detector = first_that_fails(scenarios, sqlite, wasted_seconds)
        if detector is None:
            survivors.append(description)
        else:
            detectors.add(detector)
    assert not survivors
    # The tests that detected a mutant must pass on the unmodified code.
    assert not [scenario for scenario in detectors if fails(scenario, sqlite)]


def first_that_fails(
    scenarios: list[Scenario], sqlite: Any, wasted_seconds: dict[Scenario, float]
) -> Scenario | None:
    """Return a failing test, trying recent detectors first and slow non-detectors last."""
    for scenario in sorted(scenarios, key=wasted_seconds.__getitem__):
        began = time.process_time()
        if fails(scenario, sqlite):
            wasted_seconds[scenario] = min(wasted_seconds.values()) - 0.01
            return scenario
        wasted_seconds[scenario] += time.process_time() - began
    return None


def is_equivalent(description: str) -> bool:
    place, _, mutation = description.partition(" ")
    return (place.partition(":")[0], mutation) in EQUIVALENT_MUTANTS


def test_endless_loop_counts_as_a_failure(sqlite: Any) -> None:
    def loop() -> None:
        while True:
            pass

    assert fails(loop, sqlite, cpu_seconds=0.01)


@contextmanager
def limit_cpu(seconds: float) -> Iterator[None]:
    """Fail the block when it has used `seconds` of CPU time, and again if it ignores that."""
    previous = signal.signal(signal.SIGVTALRM, lambda *_: pytest.fail("The test does not end."))
    signal.setitimer(signal.ITIMER_VIRTUAL, seconds, 1)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, previous)


def fails(scenario: Scenario, sqlite: Any, cpu_seconds: float = MAX_CPU_SECONDS) -> bool:
    """Return whether a test fails."""
    url, engine = sqlite
    empty_tables(engine)
    database = TestDatabase("sqlite", url, engine)
    with stop_database_clock(), pytest.MonkeyPatch.context() as patch:
        try:
            arguments = dict(fixtures(scenario, database, patch))
            with limit_cpu(cpu_seconds):
                scenario(**arguments)
        except Exception:  # noqa: BLE001 - however it fails
            return True
        except pytest.fail.Exception as failure:
            if "pytest-timeout" in str(failure):
                raise
            return True
    return False


def fixtures(
    scenario: Scenario, database: TestDatabase, patch: pytest.MonkeyPatch
) -> Iterator[tuple[str, Any]]:
    """Yield the fixtures that a test needs, mirroring tests/conftest.py."""
    tenant = make_tenant(database)
    inbox = tenant.agent()
    given = {"database": database, "tenant": tenant, "inbox": inbox, "monkeypatch": patch}
    bound = scenario.keywords if isinstance(scenario, partial) else {}
    for name in inspect.signature(scenario).parameters:
        if name in bound:
            continue
        if name == "events_by_state":
            yield name, create_event_in_every_state(inbox)
        elif name == "producer":
            yield name, tenant.agent()
        else:
            yield name, given[name]
