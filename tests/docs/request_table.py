"""Read the table of requests that the curl tutorial and /llms.txt share."""

from __future__ import annotations

import re


def list_table_commands(text: str) -> dict[str, str]:
    """Return the `restante.sh` command of each row, by the request's name."""
    rows = re.findall(r"^\| ([\w ]+) \| `(.+?)` \| (?:`(.+?)` )?\|", text, re.MULTILINE)
    return {
        name: f"sh restante.sh '{path}'" + (f" '{body}'" if body else "")
        for name, path, body in rows
    }
