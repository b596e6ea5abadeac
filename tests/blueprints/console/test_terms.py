"""The console uses the glossary's terms."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest
from jinja2 import Environment

from tests.blueprints.console.support.browser import visit
from tests.blueprints.support.events import quarantine_events
from tests.support.paths import ROOT
from tests.support.world import Caller, World

TEMPLATES = ROOT / "templates" / "console"
OLD_NAMES = re.compile(
    r"(?i)\b(?:doorbell|reachability|triage job|(?:in|out)bound webhook|"
    r"(?:approve|reject|suspend|resume|view|review|new|no) webhook)"
)


def list_texts(template: str) -> Iterator[str]:
    """Yield the text outside tags and code, and each string literal that reads like a label."""
    tokens = list(Environment(autoescape=True).lex(template))
    markup = " ".join(value for _, kind, value in tokens if kind == "data")
    yield re.sub(r"(?s)<(code|pre)\b.*?</\1>|<.*?>", " ", markup)
    yield from re.findall(r'(?:title|aria-label|placeholder)="(.*?)"', markup)
    yield from re.findall(r"plural\('(.*?)'", template)
    yield from (v for _, kind, v in tokens if kind == "string" and (" " in v or v[1].isupper()))


@pytest.mark.parametrize("path", ["/events", "/quarantine/events", "/events/cancel"])
def test_filters_are_named_as_in_urls_and_commands(world: World, alice: Caller, path: str) -> None:
    quarantine_events(alice, alice, "x")
    page = visit(world, path).page.one("main")
    labels = {item.text for tag in ("summary", "label", "th") for item in page.all(tag)}
    assert {"Recipient", "Sender"} <= labels
    assert not {"Inbox", "Producer"} & labels


def test_templates_do_not_use_old_names() -> None:
    found = {
        str(path): OLD_NAMES.findall("\n".join(list_texts(path.read_text(encoding="utf-8"))))
        for path in TEMPLATES.rglob("*.html")
    }
    assert found
    assert {path: names for path, names in found.items() if names} == {}
