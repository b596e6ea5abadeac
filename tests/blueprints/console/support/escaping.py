"""Hostile text for pages, and a way to see whether it changed their markup."""

from __future__ import annotations

from tests.blueprints.console.support.html import Element

ATTACKS = [
    '{"note":"</script><script>alert(1)</script>"}',
    '" onmouseover="alert(1)" x="',
    '<div hx-get="/t/acme/agents/1/disable" hx-trigger="load"></div>',
    '<p data-hx-post="/t/acme/keys/rotate" data-hx-trigger="load">',
    '<b hx-on::load="alert(1)" hx-on:click="alert(1)">x</b>',
    "<svg/onload=alert(1)><img src=x onerror=alert(1)>",
    "&lt;script&gt;alert(1)&lt;/script&gt; &#x3c;img src=x&#x3e;",
    "%3Cscript%3Ealert(1)%3C/script%3E",
    "{{7*7}} {% raw %} ${7*7} #{7*7} <%= 7*7 %>",
    "javascript:alert(document.domain)",
    '<style>@import "//evil.example"</style><base href="//evil.example/">',
    '<div hx-swap-oob="true" id="csrf">x</div>',
    '<meta http-equiv="refresh" content="0;url=//evil.example">',
    '<meta name="htmx-config" content=\'{"selfRequestsOnly":false}\'>',
    "</script><img src=x onerror=alert(1)>",
    "<!--<script>",
]


def skeleton(page: Element) -> list[tuple[str, tuple[str, ...]]]:
    """The elements of a page with the names of their attributes."""
    return [(item.tag, tuple(sorted(item.attributes))) for item in page]
