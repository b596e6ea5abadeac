"""Check the spelling of the text that users see: `check_spelling.py [FILE ...]`.

A word must be in Hunspell's American English dictionary or in `spelling_words.txt`, where an
entry also covers its plural in -s. Code is not checked: that means identifiers, URLs, comments, and
anything in backticks or a `code` element.
"""

from __future__ import annotations

import argparse
import ast
import os
import re
import sys
from collections.abc import Iterable, Iterator
from functools import cache
from html.parser import HTMLParser
from pathlib import Path

from jinja2 import Environment
from pygments.lexers.javascript import JavascriptLexer
from pygments.token import String
from spylls.hunspell import Dictionary

ROOT = Path(__file__).resolve().parents[1]
WORD_LIST = "scripts/spelling_words.txt"
CHECKED_FILES = (
    "*.md",
    "blueprints/**/*.py",
    "docs/**/*.md",
    "examples/**/*.md",
    "tests/README.md",
    "restante/**/*.py",
    "restante_server/**/*.py",
    "restante_server/README.md",
    "sdk/*/README.md",
    "sdk/js/*.js",
    "sdk/js/lib/**/*.js",
    "sdk/python/restante_agent/**/*.py",
    "static/js/**/*.js",
    "templates/**/*.html",
)
PUBLIC_DOCSTRINGS = (ROOT / "blueprints", ROOT / "restante_server/cli", ROOT / "sdk/python")
"""Folders whose docstrings users see, as OpenAPI descriptions, help texts or the SDK's reference."""

Passage = tuple[int, str]
"""The number of the line on which a piece of text starts, and the text."""

VARIABLE = "_"
"""Stands for an interpolated value, so that the letters next to it count as an identifier."""

_FENCED_CODE = re.compile(r"^ *(`{3,}).*?^ *\1", re.DOTALL | re.MULTILINE)
_LINK_TARGET = re.compile(r"(?<=\])\([^)\s]*\)")
_INLINE_CODE = re.compile(r"(`+)[^`]+\1")
_ESCAPE = re.compile(r"\\[nrt]")
_SEPARATOR = re.compile(r"[\s\N{EM DASH}\N{EN DASH}]+")
_PUNCTUATION = "\"'()[]*,.:;!?“”…"
_HYPHENATED_WORDS = re.compile(r"[A-Za-z']+(-[A-Za-z']+)*")
_WORD = re.compile(r"[A-Za-z][a-z']{2,}")


def blank_out(pattern: re.Pattern[str], text: str) -> str:
    """Remove the matches of `pattern`, but keep the line numbers of the remaining text."""
    return pattern.sub(lambda match: VARIABLE + "\n" * match[0].count("\n"), text)


def is_prose(string: str) -> bool:
    """Return whether a string in a program looks like a message or a label, and not like a key."""
    return " " in string or string.istitle()


def read_markdown(source: str) -> Iterator[Passage]:
    """Yield a document without its code blocks and link targets."""
    yield 1, _LINK_TARGET.sub(" ", blank_out(_FENCED_CODE, source))


def read_python(source: str, *, docstrings: bool) -> Iterator[Passage]:
    """Yield the strings of a module, with or without its docstrings."""
    nodes: list[ast.AST] = [ast.parse(source)]
    while nodes:
        match node := nodes.pop():
            case ast.Expr(value=ast.Constant()) if not docstrings:
                continue
            case ast.Constant(value=str(text)):
                if is_prose(text):
                    yield node.lineno, text
            case ast.JoinedStr(values=parts):
                text = "".join(
                    str(part.value) if isinstance(part, ast.Constant) else VARIABLE
                    for part in parts
                )
                if is_prose(text):
                    yield node.lineno, text
                nodes += [part for part in parts if isinstance(part, ast.FormattedValue)]
            case _:
                nodes += ast.iter_child_nodes(node)


def read_javascript(source: str) -> Iterator[Passage]:
    """Yield the strings of a script, including the text of template literals."""
    for offset, kind, text in JavascriptLexer().get_tokens_unprocessed(source):
        if kind in (String.Single, String.Double, String.Backtick) and is_prose(text):
            yield source.count("\n", 0, offset) + 1, _ESCAPE.sub(" ", text)


def read_template(source: str) -> Iterator[Passage]:
    """Yield the strings in a template's Jinja expressions, and the text of its HTML."""
    html = []
    for line, kind, text in Environment(autoescape=True).lex(source):
        if kind == "string" and is_prose(text):
            yield line, _ESCAPE.sub(" ", text)
        html.append(text if kind == "data" else " " + "\n" * text.count("\n"))
    parser = VisibleTextParser()
    parser.feed("".join(html))
    parser.close()
    yield from parser.passages


class VisibleTextParser(HTMLParser):
    """Collects the text that a browser shows or that a screen reader speaks."""

    CODE_ELEMENTS = ("code", "kbd", "pre", "script", "style")
    TEXT_ATTRIBUTES = ("alt", "aria-label", "placeholder", "title")

    def __init__(self) -> None:
        super().__init__()
        self.passages: list[Passage] = []
        self._code_depth = 0

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        if tag in self.CODE_ELEMENTS:
            self._code_depth += 1
        for name, value in attrs:
            if value and name in self.TEXT_ATTRIBUTES:
                self.passages.append((self.getpos()[0], value))

    def handle_endtag(self, tag: str) -> None:
        if tag in self.CODE_ELEMENTS:
            self._code_depth -= 1

    def handle_data(self, data: str) -> None:
        if self._code_depth <= 0:
            self.passages.append((self.getpos()[0], data))


def read_passages(path: Path, source: str) -> Iterator[Passage]:
    """Return the text that users see in a file. A file of an unknown type is read as Markdown."""
    match path.suffix:
        case ".html":
            return read_template(source)
        case ".js":
            return read_javascript(source)
        case ".py":
            is_public = any(folder in PUBLIC_DOCSTRINGS for folder in path.resolve().parents)
            return read_python(source, docstrings=is_public)
        case _:
            return read_markdown(source)


def split_words(text: str) -> Iterator[str]:
    """Yield the words of a text, leaving out identifiers, options, paths and acronyms."""
    text = blank_out(_INLINE_CODE, text).replace("\N{RIGHT SINGLE QUOTATION MARK}", "'")
    for chunk in _SEPARATOR.split(text):
        words = chunk.strip(_PUNCTUATION).removesuffix("'s")
        if _HYPHENATED_WORDS.fullmatch(words):
            yield from filter(_WORD.fullmatch, words.split("-"))


@cache
def load_dictionary() -> Dictionary:
    return Dictionary.from_files("en_US")


@cache
def is_english(word: str) -> bool:
    """Return whether the dictionary has the word, in any capitalization."""
    return bool(load_dictionary().lookup(word) or load_dictionary().lookup(word.upper()))


def find_unknown_words(path: Path, project_words: set[str]) -> Iterator[tuple[int, str]]:
    """Yield the line number and text of each unknown word in a file."""
    source = path.read_text(encoding="utf-8")
    for start, text in read_passages(path, source):
        for word in split_words(text):
            spellings = (word.lower(), word.lower().removesuffix("s"))
            if project_words.isdisjoint(spellings) and not is_english(word):
                yield find_line(source, word, start), word


def find_line(source: str, word: str, start: int) -> int:
    """Return the first line from `start` on that has the word. A passage can span many lines."""
    lines = enumerate(source.split("\n")[start - 1 :], start)
    return next((number for number, line in lines if re.search(rf"\b{word}\b", line)), start)


def check(paths: Iterable[Path]) -> int:
    """Print the unknown words in the files, and return the exit status."""
    project_words = set((ROOT / WORD_LIST).read_text(encoding="utf-8").split())
    problems = [
        f'{os.path.relpath(path)}:{line}: unknown word "{word}"'
        for path in paths
        for line, word in sorted(set(find_unknown_words(path, project_words)))
    ]
    if not problems:
        return 0
    print(*problems, sep="\n")
    print(f"Correct each word, mark it as code, or add it in lowercase to {WORD_LIST}.")
    return 1


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("files", nargs="*", type=Path, help="default: all text that users see")
    paths = parser.parse_args().files
    for path in paths:
        if not path.is_file():
            parser.error(f"{path} is not a file")
    return check(paths or sorted(path for pattern in CHECKED_FILES for path in ROOT.glob(pattern)))


if __name__ == "__main__":
    sys.exit(main())
