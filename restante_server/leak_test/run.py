"""Run all checks of the leak test. A failed check does not stop the others."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from sqlalchemy import Engine

from restante.errors import RestanteError
from restante_server.leak_test import inbox_checks, schema_checks
from restante_server.leak_test.crash_checks import CrashPlan, check_no_loss
from restante_server.leak_test.sandbox import GuaranteeViolated, Sandbox, create_sandbox, expect

CHECKS: dict[str, Callable[[Sandbox], str]] = {
    "unique_idempotency": schema_checks.check_unique_idempotency,
    "claim_index": schema_checks.check_claim_index,
    "checked_rows": schema_checks.check_row_constraints,
    "ordered_polling": inbox_checks.check_ordered_polling,
    "stale_claims": inbox_checks.check_stale_claims,
    "poison_threshold": inbox_checks.check_poison_threshold,
    "replay": inbox_checks.check_redrive,
    "quarantine_is_kept": inbox_checks.check_quarantine_is_kept,
}


@dataclass(frozen=True, slots=True)
class CheckResult:
    """The result of one check. `detail` says what was tested, or what went wrong."""

    name: str
    ok: bool
    detail: str


@dataclass
class LeakTestReport:
    """The results of a leak test. `faults` counts the publications, kills and events of `no_loss`."""

    seed: int
    checks: list[CheckResult] = field(default_factory=list)
    faults: dict[str, int] = field(default_factory=dict)

    @property
    def ok(self) -> bool:
        """Whether every check passed."""
        return all(check.ok for check in self.checks)

    def to_dict(self) -> dict[str, Any]:
        """Return the report as a JSON-serialisable dict."""
        checks = [asdict(check) for check in self.checks]
        return {"ok": self.ok, "seed": self.seed, "checks": checks, "faults": self.faults}


def run_leak_test(
    engine: Engine, migrations: Path, *, seed: int, plan: CrashPlan | None = None
) -> LeakTestReport:
    """Run every check on a disposable database.

    Raises:
        NotDisposable: The database is in use. Nothing has been changed.
    """
    sandbox = create_sandbox(engine, migrations, seed)
    deletions = schema_checks.DeletionMonitor(engine)
    report = LeakTestReport(seed)
    url = engine.url.render_as_string(hide_password=False)
    steps = dict(CHECKS)
    steps["no_loss"] = partial(
        check_no_loss, url=url, plan=plan or CrashPlan(), counts=report.faults
    )
    steps["no_quarantined_row_deleted"] = lambda _: _check_deletions(deletions)
    for name, step in steps.items():
        report.checks.append(_run_check(name, step, sandbox))
    return report


def _run_check(name: str, step: Callable[[Sandbox], str], sandbox: Sandbox) -> CheckResult:
    try:
        return CheckResult(name, ok=True, detail=step(sandbox))
    except GuaranteeViolated as leak:
        return CheckResult(name, ok=False, detail=str(leak))
    except RestanteError as error:
        return CheckResult(name, ok=False, detail=f"{type(error).__name__}: {error.detail}")
    except Exception as error:  # noqa: BLE001 - A broken build can raise anything.
        return CheckResult(name, ok=False, detail=f"{type(error).__name__}: {error}"[:500])


def _check_deletions(deletions: schema_checks.DeletionMonitor) -> str:
    if deletions.violations:
        raise GuaranteeViolated(
            f"a statement deleted a quarantined event: {deletions.violations[0]}"
        )
    expect(deletions.checked, "retention did not run, so there were no DELETE statements to check")
    return f"none of {deletions.checked} DELETE statements touched a quarantined event"
