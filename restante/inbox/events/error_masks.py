"""Mask the parts of an error message that differ between failures with the same cause.

The text is untrusted, so each pattern is bounded or starts only at the start of a word.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from http import HTTPStatus
from itertools import islice

# An apostrophe is not a quote.
QUOTED = r"""(?<![\w\\])(?:'(?:\\.|\b'\b|[^'\\])*+'|"(?:\\.|[^"\\])*+")"""
_QUOTED = re.compile(QUOTED, re.ASCII)
_BEFORE_MEANING = re.compile(
    # An error in a response's body, or in the arguments of an exception.
    r"""(?:(?:message|msg|error|detail|reason|description|type|code|status)s?['"]? ?[:=] ?\[?"""
    r"|(?:error|exception)[( ]|\(-?\d+, |(?:body|response)[:=] ?"
    # A name from the program or its database.
    r"|\b(?:column|table|relation|constraint|for key|attribute|module|module named|reading|url) "
    r"|host=)\Z",
    re.IGNORECASE,
)
_VALUE = re.compile(
    # SQLAlchemy, Pydantic and PostgreSQL repeat their input.
    r"\[(?:SQL|parameters): .*|input_value=.*|\)=\(.*|Failing row contains .*"
    r"|(?<![\w+/])(?=[A-Za-z+/]*+\d)[A-Za-z\d+/]{32,}=*"  # Base64
    r"|(?<![\w.+-])[\w.+-]++@[\w.-]*\w"  # An email address
    r"|(?<![\w:])(?:[\da-fA-F]{0,4}:){2,7}[\da-fA-F]{1,4}\b"  # An IPv6 or MAC address
    r"|(?<![\w:/])(?:/|[A-Z]:\\)[\w/\\.~%?&=+@-]+"  # A path
    r"|\b(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun)(?:[a-z]{0,3}day)?\b|\b[AP]M\b"
    r"|\b(?:Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)[a-z]{0,6}(?= +\d)"
    r"|(?<=\d )(?:ms|(?:millisecond|second|minute|hour|day|byte)s?|[kKMG]i?B)\b",
    re.ASCII,
)
_URL = re.compile(r"(://[\w.:@\[\]-]++)[\w/.~%?&=+@:,;#-]*", re.ASCII)
_WORD = re.compile(
    r"(?P<status>(?i:status|(?:status_?)?code|http|error)[ :=]{1,3}[1-5]\d\d(?![\w-]))|[\w*-]+",
    re.ASCII,
)
_ID = re.compile(r"[\d*]|^(?:[a-f]{6,}|[A-F]{6,})$|^[a-z]+[_-](?=[a-z]*[A-Z])[A-Za-z]{8,}$")
_MASKS = re.compile(r"#(?:[ ,.:/+]*+#)+")

_MAX_NAME_LENGTH = 64
# A plain word, a longer word with a number (route53), or a short one with a single digit (s3, k8s).
_NAME_PART = (
    r"(?![\da-fA-F]{6}|(?=[a-fA-F]*\d)[\da-fA-F]{4,5}\b)"
    r"(?:(?=[A-Za-z]{4})[A-Z]{0,2}[a-z]{3,10}\d+[a-z]?"
    r"|[A-Za-z]{1,3}\d[a-z]{0,2}|[A-Z]{1,2}\d(?:[A-Z][a-z]{3,})+|[A-Z]{0,2}[a-z]+|[A-Z]+)"
)
_NAME = re.compile(rf"({_NAME_PART}(?:[_-]{_NAME_PART})*?)(-[\da-f-]+)?")
_VERSIONED_NAME = re.compile(r"(?:gpt|ipv|sha|utf)-?\d{1,3}[a-z]?(?:-[a-z]+)*", re.IGNORECASE)

# Proxies and model providers use the statuses that have no standard phrase.
_STATUS_PHRASES = dict.fromkeys((499, *range(520, 531)), "error") | {
    status.value: status.phrase.lower() for status in HTTPStatus if status >= HTTPStatus.OK
}
_MAX_NUMBERS = 100
_THREE_DIGITS = re.compile(r"(?<![\d.#$])[2-5]\d\d(?![\w-]|[.,:]\d)", re.ASCII)
_BEFORE_STATUS = re.compile(
    r"(?:status|code|http|http/[\d.]+ |response|responded|replied|answered)"
    r"""(?: (?:with|was|is|of|an?)\b)*[ :=_(\['"\\]{0,6}\Z"""
)
_BEFORE_STATUS_OR_COUNT = re.compile(
    r"(?:\b(?:return(?:ed|s)|got|received|gave|said|sent|with|an?|err"
    r"|api|server|service|upstream|endpoint|gateway|proxy|provider)"
    r"|error|exception|fail(?:ed|ure)|limit(?:ed)?|denied|[-=]>|://\S+)(?::? [(\[]?|=)\Z"
    r"|\A[(\[]?\Z"
)
_AFTER_STATUS = re.compile(r"(?: client| server)? (?:error|response|status)\b")
_BEFORE_COUNT = re.compile(r"\bexpected (?:[a-z]+ )*(?!20\d\b|2xx)\d")
_AFTER_COUNT = re.compile(
    # A unit, a verb of which the number is the subject, or a plural.
    r" ?%| (?:m?s|sec|min|[kmg]i?b|px|usd|eur|of|is|was|has|does)\b"
    r"|(?! (?:for|from|on|at|to|in|after|while|when|with|and|but)\b)(?: [a-z]+)? [a-z]+[^\Wsu]s\b"
)
# These phrases also fit an ID, as in "order 404 not found".
_PREDICATES = ("accepted", "created", "forbidden", "found", "gone", "locked", "not found", "ok")


def mask_variables(message: str) -> str:
    """Replace numbers, IDs, addresses, times and quoted values with `#`.

    HTTP statuses, names and quoted error messages stay, because they tell causes apart. A status
    that was masked as part of a larger value is added at the end.
    """
    text = _VALUE.sub("#", _URL.sub(r"\1", _QUOTED.sub(_mask_quoted, message)))
    masked = _MASKS.sub("#", " ".join(mask_ids(text).split())).lower()
    lost = [status for status in sorted(set(_iter_statuses(message))) if status not in masked]
    return " ".join((masked, *lost))


def mask_ids(text: str) -> str:
    """Replace each word that has a digit, or that looks random, with `#`. A name keeps its letters."""
    return _WORD.sub(lambda word: word[0] if word["status"] else _mask_word(word[0]), text)


def _iter_statuses(message: str) -> Iterator[str]:
    """Yield the numbers that the words around them mark as HTTP statuses, and not as counts or IDs."""
    for number in islice(_THREE_DIGITS.finditer(message), _MAX_NUMBERS):
        if (phrase := _STATUS_PHRASES.get(int(number[0]))) is None:
            continue
        start, end = number.span()
        before, after = message[max(0, start - 100) : start].lower(), message[end : end + 40]
        if _has_phrase(before, after, phrase) or _has_status_words(before, after.lower()):
            yield number[0]


def _has_phrase(before: str, after: str, phrase: str) -> bool:
    """Return whether a number stands beside its reason phrase, as in "Forbidden (403)"."""
    after = after.lstrip(" :(-")
    if after.lower().startswith(phrase) and not after[len(phrase) :][:1].isalpha():
        return phrase not in _PREDICATES or after[0].isupper() or not before.rstrip()[-1:].isalpha()
    return before.endswith(f"{phrase} (")


def _has_status_words(before: str, after: str) -> bool:
    if _AFTER_STATUS.match(after) or _BEFORE_STATUS.search(before):
        return True
    is_count = _AFTER_COUNT.match(after) or _BEFORE_COUNT.search(before)
    return not is_count and bool(_BEFORE_STATUS_OR_COUNT.search(before))


def _mask_word(word: str) -> str:
    """Mask an ID whole, and a name only in its numbers, so that `db-1` is `db-2` but not `web-1`."""
    if not _is_id(word) or _VERSIONED_NAME.fullmatch(word):
        return word
    name = _NAME.fullmatch(word) if len(word) <= _MAX_NAME_LENGTH else None
    if name is None or word.replace("_", "").replace("-", "").isalpha():
        return "#"
    return re.sub(r"\d+", "#", name[1]) + ("-#" if name[2] else "")


def _is_id(word: str) -> bool:
    if word.endswith(("Error", "Exception")):
        return False
    capitals = sum(1 for character in word if character.isupper())
    has_random_case = 12 <= len(word) < 3 * capitals and not word.isupper()
    return has_random_case or bool(_ID.search(word))


def _mask_quoted(match: re.Match[str]) -> str:
    content, start = match[0][1:-1], match.start()
    if not _BEFORE_MEANING.search(match.string, max(0, start - 20), start):
        return "#"
    return _QUOTED.sub(_mask_quoted, re.sub(r"""\\(['"\\])""", r"\1", content))
