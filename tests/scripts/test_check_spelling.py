"""Test the spell check that `make lint` runs."""

from __future__ import annotations

from pathlib import Path

import check_spelling
import pytest
from check_spelling import ROOT, WORD_LIST


def find_typos(path: Path, source: str) -> list[tuple[int, str]]:
    path.write_text(source, encoding="utf-8")
    return list(check_spelling.find_unknown_words(path, {"webhook"}))


@pytest.mark.parametrize(
    ("name", "source"),
    [
        ("text.html", '<p>\n<a href="{{ url }}">View lafirst event</a></p>'),
        ("attribute.html", '<svg\naria-label="The lafirst {{ count }} events"></svg>'),
        ("expression.html", "\n{{ ' (lafirst events only)' if truncated }}"),
        ("after_code.html", "<code>x</code>\n{%- if a %}lafirst{% endif %}"),
        ("string.js", '\nshow("Done.\\nView lafirst event");'),
        ("template_literal.js", "\nshow(`View the lafirst ${count} events`);"),
        ("message.py", 'raise ValueError("View the "\n"lafirst event.")'),
        ("f_string.py", '\nprint(f"The lafirst event is {name}.")'),
        ("link.md", "# Events\nView the [**lafirst**](events.md) event."),
        ("hyphen.md", "\nView the second-lafirst's payload."),
    ],
)
def test_typo_is_found_with_its_line(tmp_path: Path, name: str, source: str) -> None:
    assert find_typos(tmp_path / name, source) == [(2, "lafirst")]


@pytest.mark.parametrize(
    ("name", "source"),
    [
        ("code.html", '{# a lafirst #}<code class="a lafirst">lafirst</code> {{ lafirst }}'),
        ("code.js", '// a lafirst\nconst lafirst = find("lafirst", /a lafirst/);'),
        ("code.py", 'lafirst = row["lafirst"], f"a {prefix}lafirst"  # a lafirst'),
        ("code.md", "`a lafirst` [link](lafirst)\n```sh\necho `date` lafirst\n```"),
        ("names.md", "--lafirst lafirst_id laFirst LAFIRST https://example.com/lafirst"),
        ("words.md", "Webhooks aren't retried until the webhook's owner agrees."),
    ],
)
def test_code_and_known_words_pass(tmp_path: Path, name: str, source: str) -> None:
    assert find_typos(tmp_path / name, source) == []


def test_docstrings_are_checked_only_where_users_see_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = '"""Show the lafirst event."""'
    assert find_typos(tmp_path / "command.py", source) == []
    monkeypatch.setattr(check_spelling, "PUBLIC_DOCSTRINGS", [tmp_path])
    assert find_typos(tmp_path / "command.py", source) == [(1, "lafirst")]


def test_report_names_file_line_word_and_remedy(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    page = tmp_path / "page.html"
    page.write_text("View latest event")
    assert check_spelling.check([page]) == 0
    page.write_text("View lafirst event")
    assert check_spelling.check([page]) == 1
    problem, remedy = capsys.readouterr().out.splitlines()
    assert problem.endswith('page.html:1: unknown word "lafirst"')
    assert WORD_LIST in remedy


def test_every_listed_path_exists() -> None:
    assert [
        pattern for pattern in check_spelling.CHECKED_FILES if not any(ROOT.glob(pattern))
    ] == []
    assert all(folder.is_dir() for folder in check_spelling.PUBLIC_DOCSTRINGS)


def test_word_list_is_sorted_and_repeats_nothing() -> None:
    words = (ROOT / WORD_LIST).read_text(encoding="utf-8").split()
    assert words == sorted({word.lower() for word in words})
    assert [word for word in words if check_spelling.is_english(word)] == []
