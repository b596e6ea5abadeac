"""Set a tenant's quotas and measure its usage, as the command and the background job do."""

from __future__ import annotations

from werkzeug.test import TestResponse

from restante.accounts.quotas.limits import Quota
from restante.accounts.quotas.manage import load_report, set_limits
from restante.audit.entries import IN_PROCESS
from restante.reporting.stats.usage import UsageMeter
from tests.blueprints.support.world import World


def set_quotas(world: World, tenant: str = "acme", **limits: int | None) -> None:
    """Change some of a tenant's limits."""
    changes = {Quota(name): limit for name, limit in limits.items()}
    world.state.database.run(lambda s: set_limits(s, world.tenants[tenant], changes, IN_PROCESS))


def measure(world: World, meter: UsageMeter | None = None) -> dict[str, int]:
    """Run one pass of the meter, and return the usage of the tenant acme."""
    (meter or UsageMeter(world.state.database)).measure()
    report = world.state.database.run(lambda s: load_report(s, world.tenants["acme"]))
    return {str(quota): used for quota, used in report.usage.items()}


def get_refusal(response: TestResponse) -> str:
    """Assert that a quota refused the request, and return its name."""
    assert response.status_code == 429, response.text
    assert response.json["type"].endswith("/quota-exceeded")
    quota: str = response.json["quota"]
    return quota
