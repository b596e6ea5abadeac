"""The outbox crash test at a small size, and proof that its checks can fail."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.end_to_end.acceptance.outbox_checks import audit
from tests.end_to_end.acceptance.outbox_crash import SHORT, run_outbox_crash
from tests.end_to_end.acceptance.outbox_writers import Purchase
from tests.end_to_end.acceptance.seeds import new_seed, say
from tests.end_to_end.acceptance.system import system

pytestmark = pytest.mark.long_simulation(reason="commits many transactions while killing processes")

FIRST, SECOND, OTHER = Purchase(1, 0, 1), Purchase(2, 0, 2), Purchase(3, 1, 1)
ROLLED_BACK = Purchase(4, 1, 2)


@pytest.mark.servers_only
@pytest.mark.timeout(400)
def test_each_committed_row_is_one_event_despite_kills(
    application_database_url: str, tmp_path: Path
) -> None:
    """`make acceptance` runs the same with 10,000 transactions."""
    seed = new_seed()
    with system("sqlite", tmp_path, seed=seed) as one:
        say(run_outbox_crash(one, application_database_url, SHORT, seed=seed, say=say))


def test_audit_accepts_any_order_between_keys() -> None:
    audit([FIRST, SECOND, OTHER], {ROLLED_BACK.number}, [FIRST, OTHER, SECOND])


@pytest.mark.parametrize(
    ("events", "problem"),
    [
        ([FIRST, OTHER], "were lost"),
        ([FIRST, SECOND, OTHER, OTHER], "more than once"),
        ([FIRST, SECOND, OTHER, ROLLED_BACK], "rolled back but published"),
        ([SECOND, OTHER, FIRST], "out of order"),
        ([FIRST, SECOND, Purchase(3, 1, 7)], "match no committed row"),
    ],
)
def test_audit_reports_each_kind_of_fault(events: list[Purchase], problem: str) -> None:
    with pytest.raises(AssertionError, match=problem):
        audit([FIRST, SECOND, OTHER], {ROLLED_BACK.number}, events)
