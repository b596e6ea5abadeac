"""Jinja filters for untrusted text, durations, user agents and shell arguments."""

from __future__ import annotations

import re
import shlex
import unicodedata
from collections.abc import Iterable
from datetime import datetime, timedelta
from functools import partial
from itertools import groupby, pairwise

from markupsafe import Markup, escape

from restante.ids import Prefix, decode_id
from restante.inbox.events.error_text import clean_error, parse_error
from restante.inbox.events.failures import ABANDONED_BY
from restante_server.escaping import escape_around_ordinary

_MAX_TEXT_LENGTH = 200
_MAX_COMBINING_MARKS = 3
_MAX_GAP_LINES, _MAX_GAP_WIDTH = 4, 200
_BLANK = (
    r"[\s\u034f\u115f\u1160\u17b4\u17b5\u180b-\u180f\u200b-\u200d\u2060\u2800\u3164\ufe00-\ufe0f"
    r"\ufeff\uffa0\ufffc\U00013441\U00013442\U00016fe4\U0001d159\U000e0100-\U000e01ef]"
)
"""White space, and the fillers, selectors and empty symbols that look like it."""
_GAP = re.compile(_BLANK + "{5,}")
_UNUSUAL_BLANK = re.compile(r"(?![ \n\t]|(?<=[\u2139-\u27ff\U0001f300-\U0001faff])\ufe0f)" + _BLANK)
"""A blank other than a space, a line feed, a tab or the selector that completes an emoji."""
_TERMS = {
    "claimed": "in progress",
}
_PLACEHOLDER = "\N{EN DASH}"
_UNITS = ((86_400, "d"), (3_600, "h"), (60, "min"), (1, "s"))
_LATENCY_RANGES = (
    *("0-10 ms", "10-30 ms", "30-100 ms", "0.1-0.3 s", "0.3-1 s", "1-3 s", "3-10 s", "10-30 s"),
    *("30-100 s", "1.6-5 min", "5-17 min", "16-50 min", "0.8-2.8 h", "2.7-8.4 h", "8-28 h"),
    *("1.1-3.5 d", "Over 3.4 d"),
)
"""The ends of the buckets in `LATENCY_BUCKETS_MS`, rounded outward."""
_NBSP = "\N{NO-BREAK SPACE}"
_UNKNOWN_BROWSER = "Unknown browser"
_BROWSERS = (
    ("Edge", r"Edg(?:e|A|iOS)?/(\d+)"),
    ("Opera", r"OPR/(\d+)"),
    ("Samsung Internet", r"SamsungBrowser/(\d+)"),
    ("Firefox", r"(?:Firefox|FxiOS)/(\d+)"),
    ("Chrome", r"(?:Chrome|Chromium|CriOS)/(\d+)"),
    ("Safari", r"Version/(\d+)\S* (?:Mobile/\S+ )?Safari/"),
)
"""The first match wins, because most browsers also claim to be Chrome and Safari."""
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


def untrusted(text: str | None, max_length: int = _MAX_TEXT_LENGTH) -> Markup:
    """Return escaped text in a `<bdi>` element, truncated, or a dash if the text is empty.

    Invisible characters are made visible. A name that contains U+202E can then neither imitate
    another name nor reverse the text around it (Unicode TR 36 and TR 9).
    """
    if not text:
        return Markup('<span class="meta">{}</span>').format(_PLACEHOLDER)
    truncated = f"{text[:max_length]}…" if len(text) > max_length else text
    return Markup(f"<bdi>{escape(escape_invisible(truncated))}</bdi>")  # noqa: S704 - It is escaped.


def untrusted_lines(text: str | None, max_length: int = _MAX_TEXT_LENGTH) -> Markup:
    """Return text as `untrusted` does, but with its line breaks. Use it for text such as a reason."""
    if not text:
        return untrusted(text)
    truncated = f"{text[:max_length]}…" if len(text) > max_length else text
    lines = untrusted_block(truncated).split("\n")
    return Markup("<br>").join(Markup("<bdi>{}</bdi>").format(line) for line in lines)


def highlight(text: str, wanted: str) -> Markup:
    """Escape text as `untrusted` does, in full, and mark the first match of `wanted` in any case."""
    text, wanted = escape_invisible(text), escape_invisible(wanted)
    if not wanted or not (found := re.search(re.escape(wanted), text, re.IGNORECASE)):
        return untrusted(text, len(text))
    parts = (text[: found.start()], found[0], text[found.end() :])
    return Markup("<bdi>{}<mark>{}</mark>{}</bdi>").format(*parts)


def untrusted_block(
    text: str, *, exact: bool = False, prose: bool = False, keep_gaps: bool = False
) -> Markup:
    """Escape multi-line text as `untrusted` does, keeping line breaks, tabs and its full length.

    Each long gap becomes a note, so that a sender cannot push text out of sight. With `exact`,
    which is for text that a person approves, characters that only look blank are escaped too.
    `prose` then exempts the spaces and joiners of ordinary language, which code must not have.
    `keep_gaps` is for a diff, in which the note would hide whether a gap has a line break.
    """

    def fold(gap: re.Match[str]) -> str:
        is_long = gap[0].count("\n") > _MAX_GAP_LINES or len(gap[0].expandtabs()) > _MAX_GAP_WIDTH
        return f"\n[{len(gap[0]):,} blank characters]\n" if is_long else gap[0]

    text = text if keep_gaps else _GAP.sub(fold, text)
    if not exact:
        return escape(escape_invisible(text.replace("\r\n", "\n"), keep="\n\t"))
    return escape(escape_around_ordinary(text, escape_code) if prose else escape_code(text))


def escape_code(text: str) -> str:
    """Replace every invisible character except a space, a line feed and a tab with an escape."""
    text = _UNUSUAL_BLANK.sub(lambda blank: ascii(blank[0])[1:-1], text)
    return _escape_controls(text, keep="\n\t")


def error_trace(message: str | None) -> Markup:
    """Escape an error message for a `<pre>` element, and mark the line that names the exception."""
    text = clean_error(message or "")
    if not (parsed := parse_error(message or "")).is_trace:
        return untrusted_block(text)
    lines, index = text.split("\n"), parsed.line
    parts = ("\n".join([*lines[:index], ""]), lines[index], "\n".join(["", *lines[index + 1 :]]))
    return Markup("{}<mark>{}</mark>{}").format(*map(untrusted_block, parts))


def escape_invisible(text: str, keep: str = "") -> str:
    """Replace excess combining marks, and hidden characters except `keep`, with Unicode escapes."""
    if text.isascii() and text.isprintable():
        return str(text)
    return escape_around_ordinary(text, partial(_escape_controls, keep=keep))


def _escape_controls(text: str, keep: str) -> str:
    if text.isascii() and text.isprintable():
        return text
    kinds = {character: unicodedata.category(character) for character in set(text).difference(keep)}
    marks = {character for character, kind in kinds.items() if kind in ("Mn", "Me")}
    invisible = (c for c, kind in kinds.items() if kind[0] == "C" or kind in ("Zl", "Zp"))
    if marks:
        escapes = _build_escapes(marks)
        runs: list[str] = []
        for is_mark, characters in groupby(text, marks.__contains__):
            run = "".join(characters)
            excess = run[_MAX_COMBINING_MARKS:]
            runs += run[:_MAX_COMBINING_MARKS], excess.translate(escapes) if is_mark else excess
        text = "".join(runs)
    return text.translate(_build_escapes(invisible))


def _build_escapes(characters: Iterable[str]) -> dict[int, str]:
    return {n: f"\\u{n:04x}" if n < 0x10000 else f"\\U{n:08x}" for n in map(ord, characters)}


def is_event_id(text: str | None) -> bool:
    """Return whether the text has the form of an event id. A `causation_id` can be any text."""
    return decode_id(Prefix.EVENT, text or "") is not None


def full_stop(text: str) -> str:
    """Add a period to a message that does not already end with one."""
    return text if text.endswith((".", "?")) else f"{text}."


def term(name: str) -> str:
    """Return the console's word for a status, a scope action or a kind of sender in the HTTP API."""
    return _TERMS.get(name, name)


def consumer_label(name: str | None) -> str | None:
    """Return a consumer's name for display. A callback is named by the end of its ID."""
    kind, _, callback_id = (name or "").partition(":")
    if kind == "callback" and decode_id(Prefix.CALLBACK, callback_id):
        return f"Webhook callback {callback_id[-6:]}"
    return "Unanswered callback request" if name == ABANDONED_BY else name


def plural(count: int, noun: str, plural_noun: str = "") -> str:
    """Format a count with its noun, such as `1 event` or `1,200 events`."""
    return f"{count:,} {noun if count == 1 else plural_noun or noun + 's'}"


def age(span: timedelta) -> str:
    """Format the span of a relative time, rounded down to one unit: the `11 min` of `11 min ago`."""
    total = max(0, int(span.total_seconds()))
    seconds, unit = next((item for item in _UNITS if total >= item[0]), _UNITS[-1])
    return f"{total // seconds}{_NBSP}{unit}"


def duration(span: timedelta) -> str:
    """Format a setting, countdown or measured duration with up to two units: `8 min 41 s`."""
    total = max(0, int(span.total_seconds()))
    for (seconds, _), (smaller, unit) in pairwise(_UNITS):
        if total >= seconds:
            rest = total % seconds // smaller
            return f"{age(span)}{_NBSP}{rest}{_NBSP}{unit}" if rest else age(span)
    return age(span)


def elapsed(span: timedelta) -> str:
    """Format a measured time that may be short: `42 ms`, `3.2 s` or `8 min 41 s`."""
    seconds = max(0.0, span.total_seconds())
    if seconds < 1:
        return f"{int(seconds * 1000)}{_NBSP}ms"
    return f"{int(seconds * 10) / 10:g}{_NBSP}s" if seconds < 10 else duration(span)


def latency_range(bucket: int | None) -> str:
    """Format a bucket of the latency histogram as the range that it covers. None gives a dash."""
    return _PLACEHOLDER if bucket is None else _LATENCY_RANGES[bucket].replace("-", "\N{EN DASH}")


def milliseconds(number: int) -> timedelta:
    """Convert milliseconds to a timedelta."""
    return timedelta(milliseconds=number)


def format_time(at: datetime) -> str:
    """Format a time in UTC, such as `30 Nov, 08:14 UTC`."""
    return f"{at.day}{_NBSP}{at:%b}, {at:%H:%M}{_NBSP}UTC"


def describe_browser(text: str | None) -> str:
    """Summarize a User-Agent as `Firefox 143 on Linux`, or return its start if it is unknown."""
    if not text:
        return _UNKNOWN_BROWSER
    system = next((name for name, marker in _SYSTEMS if marker in text), None)
    for name, pattern in _BROWSERS:
        if match := re.search(pattern, text):
            return f"{name} {match[1]}" + (f" on {system}" if system else "")
    return escape_invisible(
        f"{text[:_MAX_USER_AGENT_LENGTH]}…" if len(text) > _MAX_USER_AGENT_LENGTH else text
    )


def browser(text: str | None) -> Markup:
    """Return an element with the browser's name, and the full User-Agent as its title."""
    return Markup('<bdi title="{}">{}</bdi>').format(
        escape_invisible(text or ""), describe_browser(text)
    )


def shell_quote(text: str) -> str:
    """Quote text as one POSIX shell word, so that a copied command does only what it shows."""
    return shlex.quote(escape_invisible(text))
