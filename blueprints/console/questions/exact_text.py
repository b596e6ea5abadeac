"""Render text that a person approves. Nothing is formatted, because formatting hides characters."""

from __future__ import annotations

import re
from typing import NamedTuple

from markupsafe import Markup

from blueprints.console.common.filters import untrusted_block

_BACKTICKS = re.compile(r"(`+)")
_LINE_END = r"(?<![^\S\n])[^\S\n]++(?=\n|\Z)"
_EDGES = re.compile(rf"\A\s+|(?<!\s)\s++\Z|{_LINE_END}")
_BLANKS = re.compile(r"\n|[^\n]+")


class RenderedText(NamedTuple):
    """Text for reading, and its `exact` form if that has a gap or a character that reading hides."""

    html: Markup
    exact: Markup | None


def render_text(text: str, *, is_prose: bool, is_argument: bool = False) -> RenderedText:
    """Escape hidden characters, and mark white space at the text's edges and at the ends of lines.

    Args:
        text: Untrusted text.
        is_prose: The spaces and joiners of ordinary language stay, except between backticks.
        is_argument: A tool gets the text, so a carriage return is not part of a line break.
    """
    source = text if is_argument else text.replace("\r\n", "\n")
    html = _render_prose(source) if is_prose else untrusted_block(source, exact=True)
    exact = untrusted_block(text, exact=True, keep_gaps=True)
    is_exact = re.sub("</?code>", "", html) == exact
    return RenderedText(_mark(_EDGES, html), None if is_exact else exact)


def render_lines(text: str, *, keep_gaps: bool, max_lines: int = 5_000) -> list[Markup]:
    """Return the lines of a command or a diff. The last item has all lines after `max_lines`."""
    html = untrusted_block(text, exact=True, keep_gaps=keep_gaps)
    return _mark(re.compile(_LINE_END), html).split("\n", max_lines)


def _render_prose(text: str) -> Markup:
    parts = []
    for index, part in enumerate(_BACKTICKS.split(text)):
        is_code = index % 4 == 2  # Text and backticks alternate, and every second text is code.
        html = untrusted_block(part, exact=True, prose=not is_code)
        parts.append(Markup("<code>{}</code>").format(html) if is_code and part else html)
    return Markup().join(parts)


def _mark(pattern: re.Pattern[str], html: Markup) -> Markup:
    def mark(blanks: re.Match[str]) -> str:
        return "".join(
            '<mark class="line-break">\n</mark>' if part == "\n" else f"<mark>{part}</mark>"
            for part in _BLANKS.findall(blanks[0])
        )

    return Markup(pattern.sub(mark, html))  # noqa: S704 - Only white space is wrapped.
