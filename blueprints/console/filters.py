"""Text that others chose, as it may be shown: what cannot be seen is made visible, and it turns nothing.

Unicode TR 36 and TR 9: a name with U+202E must not look like another, nor turn its neighbours.
"""

from __future__ import annotations

import re
import shlex
import unicodedata
from datetime import datetime, timedelta

from markupsafe import Markup, escape

_MAX_TEXT_LENGTH = 200
_MAX_COMBINING_MARKS = 3
_PLACEHOLDER = "\N{EN DASH}"
_UNITS = ((86_400, "d"), (3_600, "h"), (60, "min"), (1, "s"))
_NBSP = "\N{NO-BREAK SPACE}"
_UNKNOWN_BROWSER = "browser not told"
_BROWSERS = (
    ("Edge", r"Edg(?:e|A|iOS)?/(\d+)"),
    ("Opera", r"OPR/(\d+)"),
    ("Samsung Internet", r"SamsungBrowser/(\d+)"),
    ("Firefox", r"(?:Firefox|FxiOS)/(\d+)"),
    ("Chrome", r"(?:Chrome|Chromium|CriOS)/(\d+)"),
    ("Safari", r"Version/(\d+)\S* (?:Mobile/\S+ )?Safari/"),
)
"""The first that matches: most say that they are Chrome and Safari too."""
_SYSTEMS = (
    ("Android", "Android"),
    ("iPhone", "iPhone"),
    ("iPad", "iPad"),
    ("Windows", "Windows NT"),
    ("ChromeOS", "CrOS"),
    ("macOS", "Mac OS X"),
    ("Linux", "Linux"),
)
_MAX_USER_AGENT_LENGTH = 120


def untrusted(text: str | None, most: int = _MAX_TEXT_LENGTH) -> Markup:
    """The text as an isolated element, cut at so many characters; a dash where there is none."""
    if not text:
        return Markup('<span class="meta">{}</span>').format(_PLACEHOLDER)
    cut = f"{text[:most]}…" if len(text) > most else text
    return Markup("<bdi>{}</bdi>").format(escape(escape_invisible(cut)))


def untrusted_block(text: str) -> Markup:
    """Lines of text: as they are broken, and otherwise as above."""
    return Markup("\n").join(escape(escape_invisible(line)) for line in text.split("\n"))


def escape_invisible(text: str) -> str:
    """The text alone, whole: for a title, which names what a table cuts."""
    shown, marks = [], 0
    for letter in text:
        kind = unicodedata.category(letter)
        marks = marks + 1 if kind in ("Mn", "Me") else 0
        if marks > _MAX_COMBINING_MARKS or kind.startswith("C") or kind in ("Zl", "Zp"):
            shown.append(_escape_character(letter))
        else:
            shown.append(letter)
    return "".join(shown)


def _escape_character(letter: str) -> str:
    number = ord(letter)
    return f"\\u{number:04x}" if number < 0x10000 else f"\\U{number:08x}"


def duration(span: timedelta) -> str:
    """`8 min 41 s`; `0 s` for less than a second."""
    left = max(0, int(span.total_seconds()))
    for index, (seconds, unit) in enumerate(_UNITS):
        if left < seconds and unit != "s":
            continue
        words = f"{left // seconds}{_NBSP}{unit}"
        if index + 1 < len(_UNITS):
            smaller, name = _UNITS[index + 1]
            rest = left % seconds // smaller
            if rest:
                words += f"{_NBSP}{rest}{_NBSP}{name}"
        return words
    raise AssertionError


def milliseconds(number: int) -> timedelta:
    """So many as a length."""
    return timedelta(milliseconds=number)


def timestamp(at: datetime) -> str:
    """`30 Nov, 08:14 UTC`."""
    return f"{at.day}{_NBSP}{at:%b}, {at:%H:%M}{_NBSP}UTC"


def describe_browser(text: str | None) -> str:
    """Browser and system, where they are among the common ones; else the beginning of what it says."""
    if not text:
        return _UNKNOWN_BROWSER
    system = next((name for name, mark in _SYSTEMS if mark in text), None)
    for name, pattern in _BROWSERS:
        if found := re.search(pattern, text):
            return f"{name} {found[1]}" + (f" on {system}" if system else "")
    return escape_invisible(
        f"{text[:_MAX_USER_AGENT_LENGTH]}…" if len(text) > _MAX_USER_AGENT_LENGTH else text
    )


def browser(text: str | None) -> Markup:
    """Those words as an element, with all that it says in the title."""
    return Markup('<bdi title="{}">{}</bdi>').format(
        escape_invisible(text or ""), describe_browser(text)
    )


def shell_quote(text: str) -> str:
    """One word of a POSIX shell, whatever is in it; what cannot be seen is shown, and so is not run."""
    return shlex.quote(escape_invisible(text))
