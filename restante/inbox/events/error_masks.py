"""Mask the parts of an error message that differ between failures with the same cause.

The text is untrusted, so each pattern is bounded or starts only at the start of a word.
"""

from __future__ import annotations

import re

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


def mask_variables(message: str) -> str:
    """Replace numbers, IDs, addresses, times and quoted values with `#`.

    HTTP statuses, host names and quoted error messages stay, because they tell causes apart.
    """
    text = _VALUE.sub("#", _URL.sub(r"\1", _QUOTED.sub(_mask_quoted, message)))
    return _MASKS.sub("#", " ".join(mask_ids(text).split())).lower()


def mask_ids(text: str) -> str:
    """Replace each word that has a digit, or that looks random, with `#`."""
    return _WORD.sub(lambda word: word[0] if word["status"] or not _is_id(word[0]) else "#", text)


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
