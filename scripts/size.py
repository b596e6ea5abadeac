"""Print the size of each package of the server and the SDKs: `size.py [CHECKOUT]`.

A code line is any line other than a docstring, a comment or a blank line. Imports count as code, and
also have their own column for Python. Generated files count too.
"""

from __future__ import annotations

import argparse
import ast
import io
import re
import tokenize
from collections import Counter, defaultdict
from pathlib import Path

SERVER = ("restante/**/*.py", "restante_server/**/*.py", "blueprints/**/*.py", "app.py", "wsgi.py")
PARTS = {
    "server": SERVER,
    "Python SDK": ("sdk/python/restante_agent/**/*.py",),
    "JavaScript SDK": ("sdk/js/**/*.js", "sdk/js/**/*.ts"),
}
# A comment counts only at the start of a line, because a string can contain the same characters.
JAVASCRIPT_COMMENT = re.compile(r"^[ \t]*(?://[^\n]*|/\*.*?\*/)", re.MULTILINE | re.DOTALL)
COLUMNS = ("files", "code", "imports", "docstrings")


def count_lines(source: str) -> Counter[str]:
    """Return the counts in `COLUMNS` for the source of one module."""
    imports: set[int] = set()
    docstrings: set[int] = set()
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Import(end_lineno=int(last)) | ast.ImportFrom(end_lineno=int(last)):
                imports.update(range(node.lineno, last + 1))
            case ast.Expr(value=ast.Constant(value=str()), end_lineno=int(last)):
                docstrings.update(range(node.lineno, last + 1))
    lines = source.split("\n")
    code = {
        line
        for token in tokenize.generate_tokens(io.StringIO(source).readline)
        if token.type != tokenize.COMMENT and token.string.strip()
        for line in range(token.start[0], token.end[0] + 1)
        if line not in docstrings and lines[line - 1].strip()
    }
    return Counter(files=1, code=len(code), imports=len(imports & code), docstrings=len(docstrings))


def count_javascript_lines(source: str) -> Counter[str]:
    """Return the files and code lines for the source of one JavaScript or TypeScript module."""
    lines = JAVASCRIPT_COMMENT.sub("", source).split("\n")
    return Counter(files=1, code=sum(bool(line.strip()) for line in lines))


def count_packages(checkout: Path, patterns: tuple[str, ...]) -> dict[str, Counter[str]]:
    """Return the counts of the files that match the patterns, by package."""
    packages: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for pattern in patterns:
        depth = pattern.count("/")  # One level below the pattern's fixed folders.
        for path in checkout.glob(pattern):
            folders = path.parent.relative_to(checkout).parts
            if "node_modules" not in folders:
                count = count_lines if path.suffix == ".py" else count_javascript_lines
                packages["/".join(folders[:depth]) or path.name] += count(path.read_text("utf-8"))
    return packages


def print_row(name: str, counts: Counter[str]) -> None:
    print(f"{name:40}", *(f"{counts[column]:10,}" for column in COLUMNS))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("checkout", nargs="?", type=Path, default=Path(__file__).parent.parent)
    checkout = parser.parse_args().checkout
    print(f"{'package':40}", *(f"{column:>10}" for column in COLUMNS))
    totals = {}
    for part, patterns in PARTS.items():
        packages = count_packages(checkout, patterns)
        totals[part] = sum(packages.values(), Counter[str]())
        for name, counts in [*sorted(packages.items()), (f"total: {part}", totals[part])]:
            print_row(name, counts)
        print()
    print_row("total: both SDKs", totals["Python SDK"] + totals["JavaScript SDK"])


if __name__ == "__main__":
    main()
