"""Computing what a call of Claude Code's Edit, Write or NotebookEdit does to its file."""

from __future__ import annotations

import codecs
import json
import re
from collections.abc import Iterator
from difflib import SequenceMatcher
from pathlib import Path

from restante_agent.runner.harnesses.process import Record

MAX_FILE_BYTES = 16 * 1024 * 1024
CONTEXT_LINES = 3
MAX_COMPARED_LINES = 200
RANDOM_CELL_ID = "????????"
_BOM = "\ufeff"
_STRAIGHT_QUOTES = str.maketrans("\u2018\u2019“”", "''\"\"")
_USE_WRITE = "Use Write to replace the whole file."


def predict_change(tool: str, call: Record, path: Path) -> tuple[str, Record]:
    """Return a call's diff, and the input with which Claude Code makes exactly that change.

    Raises:
        ValueError: The change cannot be predicted.
        OSError: The file cannot be read.

    """
    before = _read_text(path)
    bom = _BOM if before.startswith(_BOM) else ""
    match tool, call:
        case "Write", {"content": str(content)}:
            after = content and bom + content.removeprefix(bom)
            call = call | {"content": after}
        case "Edit", {"old_string": str(old), "new_string": str(new)}:
            text = before.replace("\r\n", "\n")
            edited = _replace_text(text, old, new, replace_all=call.get("replace_all") is True)
            edited = bom + edited.removeprefix(bom)
            after = _restore_line_breaks(edited, before)
            # With the whole file as the match, Claude Code's own rules for matching do not matter.
            call = call | {"old_string": text, "new_string": edited, "replace_all": False}
        case "NotebookEdit", {"new_source": str()}:
            try:
                edited = bom + _edit_notebook(before.removeprefix(bom), call)
            except (LookupError, TypeError, AttributeError, RecursionError) as error:
                raise ValueError(f"The notebook or the cell is invalid. {_USE_WRITE}") from error
            after = _restore_line_breaks(edited, before)
        case _:
            raise ValueError(f"The effect of {tool} with these fields is unknown. {_USE_WRITE}")
    if len(after.encode()) > MAX_FILE_BYTES:  # This also rejects a lone surrogate.
        raise ValueError(f"The file would have more than {MAX_FILE_BYTES:,} bytes.")
    lines = _compare(*(re.findall(r".*\n|.+", text) for text in (before, after)))
    unended = "\n\\ No newline at end of file\n"
    return "".join(line if line.endswith("\n") else line + unended for line in lines), call


def _read_text(path: Path) -> str:
    if not path.exists():
        return ""
    if not path.is_file() or path.stat().st_size > MAX_FILE_BYTES:
        raise ValueError(f"The path is not a regular file of at most {MAX_FILE_BYTES:,} bytes.")
    data = path.read_bytes()
    return data.decode("utf-16-le" if data.startswith(codecs.BOM_UTF16_LE) else "utf-8")


def _restore_line_breaks(text: str, before: str) -> str:
    if "\r\n" not in before:
        return text
    is_uniform = before.count("\r") == before.count("\r\n") == before.count("\n")
    # Claude Code looks for CRLF only at the start of a file.
    if "\r" in text or not is_uniform or "\r\n" not in before[:1000]:
        raise ValueError(f"The file has, or would have, mixed line endings. {_USE_WRITE}")
    return text.replace("\n", "\r\n")


def _replace_text(text: str, old: str, new: str, *, replace_all: bool) -> str:
    """Apply an edit as the model expects it from Claude Code."""
    if not old and not text.removeprefix(_BOM).strip():
        return new
    start = text.translate(_STRAIGHT_QUOTES).find(old.translate(_STRAIGHT_QUOTES))
    if old not in text and start >= 0:
        old = text[start : start + len(old)]
        for straight, left, right in ('"“”', "'\u2018\u2019"):
            if left in old or right in old:
                new = re.sub(rf"(?<![^\s(\[{{]){straight}", left, new).replace(straight, right)
    if not (count := old and text.count(old)) or (count > 1 and not replace_all):
        raise ValueError("old_string has no unique match. Read the file, and call again.")
    if count * len(new) > MAX_FILE_BYTES:
        raise ValueError(f"The file would have more than {MAX_FILE_BYTES:,} bytes.")
    if not new and not old.endswith("\n") and f"{old}\n" in text:
        old += "\n"
    return text.replace(old, new)


def _edit_notebook(text: str, call: Record) -> str:
    notebook = json.loads(
        text, object_hook=_order_keys, parse_float=_parse_number, parse_int=_parse_number
    )
    cells, mode = notebook["cells"], call.get("edit_mode", "replace")
    places = {f"cell-{n}": n for n in range(len(cells))}
    places |= {cell.get("id"): n for n, cell in reversed(list(enumerate(cells)))}
    index = -1 if mode == "insert" and not call.get("cell_id") else places[call["cell_id"]]
    if mode == "insert":
        index += 1
        has_ids = (notebook["nbformat"], notebook["nbformat_minor"]) >= (4, 5)
        start = {"cell_type": call["cell_type"]} | ({"id": RANDOM_CELL_ID} if has_ids else {})
        cells.insert(index, start | {"source": "", "metadata": {}})
    cell = cells.pop(index) if mode == "delete" else cells[index]
    kind = call.get("cell_type", cell["cell_type"])
    if kind != cell["cell_type"]:
        for name in ("attachments",) if kind == "code" else ("execution_count", "outputs"):
            cell.pop(name, None)
    cell.update(cell_type=kind, source=call["new_source"])
    if kind == "code":
        cell.update(execution_count=None, outputs=[])
    ending = "\n" if text.endswith("\n") else ""
    return json.dumps(notebook, indent=1, ensure_ascii=False, allow_nan=False) + ending


def _order_keys(fields: Record) -> Record:
    """Put the keys that are array indexes first, as JavaScript does."""
    indexes = [k for k in fields if re.fullmatch("0|[1-9][0-9]{0,9}", k) and int(k) < 2**32 - 1]
    return dict.fromkeys(sorted(indexes, key=int)) | fields


def _parse_number(text: str) -> float:
    """Return a number that Python writes as JavaScript does."""
    if (number := float(text)) and not 1e-4 <= abs(number) < 2**53:
        raise ValueError(f"NotebookEdit could rewrite the number {text:.30}. {_USE_WRITE}")
    return int(number) if number.is_integer() else number


def _compare(old: list[str], new: list[str]) -> Iterator[str]:
    """Yield the lines of a diff. `difflib` gets only short parts, because it can be cubic."""
    x = y = 0
    while x < len(old) or y < len(new):
        if old[x : x + 1] == new[y : y + 1]:
            x, y = x + 1, y + 1
            continue
        context, (end_x, end_y) = old[max(x - CONTEXT_LINES, 0) : x], _find_common(old, new, x, y)
        removed, added, rest = old[x:end_x], new[y:end_y], old[end_x : end_x + CONTEXT_LINES]
        yield f"@@ Line {x - len(context) + 1}\n"
        yield from (f" {line}" for line in context)
        is_short = len(removed) + len(added) <= MAX_COMPARED_LINES
        whole = [("replace", 0, len(removed), 0, len(added))]
        parts = SequenceMatcher(None, removed, added).get_opcodes() if is_short else whole
        for kind, from_x, to_x, from_y, to_y in parts:
            yield from (f"{' ' if kind == 'equal' else '-'}{line}" for line in removed[from_x:to_x])
            yield from (f"+{line}" for line in added[from_y:to_y] if kind != "equal")
        yield from (f" {line}" for line in rest)
        x, y = end_x, end_y


def _find_common(old: list[str], new: list[str], x: int, y: int) -> tuple[int, int]:
    """Return the nearest places from which both texts agree for two contexts, or to their ends."""
    in_old: dict[tuple[str, ...], int] = {}
    in_new: dict[tuple[str, ...], int] = {}
    while True:
        for lines, start, seen in ((old, x, in_old), (new, y, in_new)):
            seen.setdefault(window := tuple(lines[start : start + 2 * CONTEXT_LINES]), start)
            if window in in_old and window in in_new:
                return in_old[window], in_new[window]
        x, y = x + 1, y + 1
