"""Format CSV downloads (RFC 4180) that are safe to open in a spreadsheet."""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Iterable

CSV_MEDIA_TYPE = "text/csv; charset=utf-8"
# The characters that start a spreadsheet formula, also in full width and after spaces.
_FORMULA = re.compile(r"\s*[=+\-@\uff1d\uff0b\uff0d\uff20]|[\t\r\n]")


def escape_csv_cell(text: str | None) -> str:
    """Prefix text with an apostrophe if a spreadsheet would run it as a formula."""
    value = text or ""
    return f"'{value}" if _FORMULA.match(value) else value


def format_csv_row(cells: Iterable[str | None]) -> str:
    """Return one line with every cell quoted and escaped."""
    text = io.StringIO()
    csv.writer(text, quoting=csv.QUOTE_ALL).writerow(map(escape_csv_cell, cells))
    return text.getvalue()
