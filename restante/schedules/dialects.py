"""Translate the cron syntax of other schedulers, so that an error can say what to write.

The result is only suggested and never stored, because the dialects disagree with each other.
"""

from __future__ import annotations

import re
from functools import partial

from cronsim.cronsim import SYMBOLIC_DAYS, SYMBOLIC_MONTHS

_MACROS = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
_VALUES = (range(60), range(24), range(1, 32), range(1, 13), range(7))
_NUMBERS = {name: n for n, name in (*enumerate(SYMBOLIC_DAYS), *enumerate(SYMBOLIC_MONTHS, 1))}
_NAME = "|".join(_NUMBERS)


def translate_expression(cron: str) -> str:
    """Rewrite Quartz, Spring, EventBridge, Jenkins or Go syntax. The result may still be invalid."""
    text = re.sub(r"^(CRON_)?TZ=\S+\s+|^CRON\(|\)$|(?<=,)\s+", "", cron.strip().upper())
    if every := re.fullmatch(r"(?:@EVERY |RATE\()([1-9]\d*) ?(M|MINUTES?|H|HOURS?)", text):
        cycle, template = (60, "*/{} * * * *") if every[2][0] == "M" else (24, "0 */{} * * *")
        return cron if cycle % int(every[1]) else template.format(every[1])
    fields = _MACROS.get(text.lower(), text).split()
    if len(fields) > 5:
        # EventBridge has no seconds, so its question mark is one field further left.
        if "?" not in (fields[2], fields[4]) and fields.pop(0) != "0":
            return cron
        # Sunday is 1 in Quartz and EventBridge, but 0 in Spring.
        if fields[5:] not in ([], ["*"]) or ("?" in fields and re.search(r"(?<!#)\d", fields[4])):
            return cron
    return " ".join(map(_translate_field, fields, _VALUES))


def _translate_field(text: str, values: range) -> str:
    text = re.sub(r"^\?$|^H(?=/)", "*", str(values[0]) if text == "H" else text)
    text = re.sub(rf"({_NAME})L\b", lambda last: f"{_NUMBERS[last[1]]}L", text)
    text = re.sub(rf"({_NAME})[A-Z]+", r"\1", text)
    return re.sub(rf"({_NAME}|\d+)-({_NAME}|\d+)(?:/([1-9]\d*))?", partial(_unwrap, values), text)


def _unwrap(values: range, match: re.Match[str]) -> str:
    """List the values of a range that wraps around, such as FRI-MON."""
    start, end = (int(_NUMBERS.get(bound, bound)) for bound in match.group(1, 2))
    if not values.start <= end < start <= values.stop:
        return match[0]
    wrapped = [*range(start, values.stop), *range(values.start, end + 1)]
    return ",".join(map(str, wrapped[:: int(match[3] or 1)]))
