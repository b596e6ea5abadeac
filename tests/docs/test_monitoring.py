"""Check the Prometheus rules, the alerts and the Grafana dashboard."""

from __future__ import annotations

import json
import re
import subprocess
from functools import cache
from typing import Any

import pytest
import yaml

from restante_server.metrics import Metrics
from tests.support.paths import ROOT
from tests.support.programs.debian import promtool
from tests.support.programs.unavailable import skip_if_unavailable

PROMETHEUS = ROOT / "deploy" / "prometheus"
RULES = yaml.safe_load((PROMETHEUS / "restante.rules.yml").read_text())
ALL = [rule for group in RULES["groups"] for rule in group["rules"]]
ALERTS = {rule["alert"]: rule for rule in ALL if "alert" in rule}
RECORDS = {rule["record"] for rule in ALL if "record" in rule}
RUNBOOK = (ROOT / "docs/how-to/respond-to-alerts.md").read_text()
DASHBOARD = json.loads((ROOT / "deploy" / "grafana" / "restante.json").read_text())
WORDS = {"by", "without", "and", "or", "unless", "on", "ignoring", "bool", "offset"}


@cache
def known() -> dict[str, str]:
    """Return the type of every exported series, plus Prometheus's own `up`."""
    text = Metrics().render().decode()
    found = {"up": "gauge"}
    for name, kind in re.findall(r"^# TYPE (\S+) (\S+)$", text, re.MULTILINE):
        endings = ("_bucket", "_count", "_sum") if kind == "histogram" else ("",)
        found |= {f"{name}{ending}": kind for ending in endings}
    return found


def named(expression: str) -> set[str]:
    """The series that an expression reads."""
    plain = re.sub(r"\{[^}]*\}|\[[^\]]*\]|\b(by|without) \([^)]*\)", " ", expression)
    words = re.findall(r"(?<![\w.:])[a-zA-Z_:][\w:]*(?!\w*\s*\()", plain)
    return {word for word in words if word not in WORDS}


def expressions() -> list[str]:
    names = [rule["expr"] for rule in ALL]
    targets = [target for panel in DASHBOARD["panels"] for target in panel.get("targets", ())]
    return [*names, *(target["expr"] for target in targets)]


@pytest.mark.parametrize(
    "words", [("check", "config", "prometheus.yml"), ("test", "rules", "restante.tests.yml")]
)
def test_promtool_accepts_config_and_rule_tests_pass(words: tuple[str, ...]) -> None:
    program = skip_if_unavailable(promtool)
    result = subprocess.run(
        [*program, *words], cwd=PROMETHEUS, capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.parametrize("expression", expressions())
def test_expressions_use_existing_metrics(expression: str) -> None:
    names = named(expression)
    assert names
    assert names <= known().keys() | RECORDS, names - known().keys() - RECORDS


@pytest.mark.parametrize("expression", expressions())
def test_expressions_use_existing_labels(expression: str) -> None:
    labels = {
        "claims_total": {"kind"},
        "attempts_failed_total": {"cause"},
        "stale_settles_total": {"verb", "reason"},
        "quarantined_total": {"reason"},
        "inboxes_with_symptom": {"symptom", "urgent"},
        "callback_attempts_total": {"outcome"},
        "source_deliveries_total": {"outcome"},
        "deadlock_retries_total": {"statement"},
        "inbox_depth_per_agent": {"agent", "agent_name"},
        "http_request_seconds_bucket": {"method", "route", "status", "le"},
        "http_request_seconds_count": {"method", "route", "status"},
    }
    for name, matchers in re.findall(r"(\w+)\{([^}]*)\}", expression):
        names = set(re.findall(r"(\w+)(?:=|!=|=~|!~)\"", matchers))
        assert names <= labels.get(name, set()) | {"job", "instance"}, (name, names)


def test_every_metric_is_used_by_a_panel_or_rule() -> None:
    shown = {name for expression in expressions() for name in named(expression)}
    bases = {re.sub(r"_(bucket|count|sum)$", "", name) for name in shown}
    wanted = {re.sub(r"_(bucket|count|sum)$", "", name) for name in known()}
    assert wanted <= bases, wanted - bases


@pytest.mark.parametrize("alert", ALERTS)
def test_every_alert_has_runbook_section_and_tests(alert: str) -> None:
    rule: dict[str, Any] = ALERTS[alert]
    assert rule["annotations"]["runbook"] == f"docs/how-to/respond-to-alerts.md#{alert.lower()}"
    (section,) = re.findall(rf"^## {alert}$(.*?)(?=^## |\Z)", RUNBOOK, re.MULTILINE | re.DOTALL)
    assert re.findall(r"^\*\*(.+?)\.\*\*", section, re.MULTILINE) == ["Meaning", "Diagnosis", "Fix"]
    tests = yaml.safe_load((PROMETHEUS / "restante.tests.yml").read_text())["tests"]
    tried = [one for test in tests for one in test["alert_rule_test"] if one["alertname"] == alert]
    assert any(one.get("exp_alerts") for one in tried), "No test expects the alert to fire."
    assert any(not one.get("exp_alerts") for one in tried), "No test expects it not to fire."


def test_runbook_sections_match_alerts() -> None:
    assert set(re.findall(r"^## (\w+)$", RUNBOOK, re.MULTILINE)) == ALERTS.keys()


def test_runbook_names_existing_metrics_and_panels() -> None:
    metrics = set(re.findall(r"/metrics \| grep (\w+)", RUNBOOK))
    panels = set(re.findall(r"\*([^*]+)\* panel", RUNBOOK))
    assert metrics
    assert metrics <= known().keys()
    assert panels
    assert panels <= {panel["title"] for panel in DASHBOARD["panels"]}


def test_every_metric_is_documented() -> None:
    page = (ROOT / "docs/how-to/monitor.md").read_text()
    exported = {re.sub(r"_(bucket|count|sum)$", "", name) for name in known()} - {"up"}
    assert set(re.findall(r"^\| `(\w+)` \|", page, re.MULTILINE)) == exported


def test_dashboard_panels_do_not_overlap() -> None:
    taken: set[tuple[int, int]] = set()
    for panel in DASHBOARD["panels"]:
        at = panel["gridPos"]
        cells = {(at["x"] + x, at["y"] + y) for x in range(at["w"]) for y in range(at["h"])}
        assert not cells & taken, panel["title"]
        assert at["x"] + at["w"] <= 24
        taken |= cells
    assert len({panel["id"] for panel in DASHBOARD["panels"]}) == len(DASHBOARD["panels"])
