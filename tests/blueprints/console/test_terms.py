"""The console uses the glossary's terms."""

from __future__ import annotations

import re
from collections.abc import Iterator

from jinja2 import Environment

from tests.support.paths import ROOT

TEMPLATES = ROOT / "templates" / "console"
OLD_NAMES = re.compile(
    r"(?i)\b(?:doorbell|reachability|sender|triage job|(?:in|out)bound webhook|"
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


def test_templates_do_not_use_old_names() -> None:
    found = {
        str(path): OLD_NAMES.findall("\n".join(list_texts(path.read_text(encoding="utf-8"))))
        for path in TEMPLATES.rglob("*.html")
    }
    assert found
    assert {path: names for path, names in found.items() if names} == {}
