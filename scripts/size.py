"""Print the size of each server package: `size.py [CHECKOUT]`.

A code line is any line other than a docstring, a comment or a blank line. Imports count as code, and
also have their own column.
"""

from __future__ import annotations

import argparse
import ast
import io
import tokenize
from collections import Counter, defaultdict
from pathlib import Path

SERVER = ("restante/**/*.py", "restante_server/**/*.py", "blueprints/**/*.py", "app.py", "wsgi.py")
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


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("checkout", nargs="?", type=Path, default=Path(__file__).parent.parent)
    checkout = parser.parse_args().checkout
    packages: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for pattern in SERVER:
        for path in checkout.glob(pattern):
            package = "/".join(path.parent.relative_to(checkout).parts[:2]) or path.name
            packages[package] += count_lines(path.read_text(encoding="utf-8"))
    total = sum(packages.values(), Counter[str]())
    print(f"{'package':28}", *(f"{column:>10}" for column in COLUMNS))
    for package, counts in [*sorted(packages.items()), ("total", total)]:
        print(f"{package:28}", *(f"{counts[column]:10,}" for column in COLUMNS))


if __name__ == "__main__":
    main()
