"""The checks and rewrites that `make dist` applies before it builds."""

from __future__ import annotations

import subprocess
from pathlib import Path

import build_dist
import pytest

from restante import __version__

CHANGELOG = "# Changelog\n\n## {}\n\n### Fixed\n\n- New.\n\n## 1.0.0 - 2026-01-01\n\n- Old.\n"


@pytest.mark.parametrize("changed", build_dist.VERSION_FILES)
def test_differing_version_is_rejected(tmp_path: Path, changed: str) -> None:
    for name in build_dist.VERSION_FILES:
        text = (build_dist.ROOT / name).read_text()
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(
            text.replace(__version__, "0.0.0") if name == changed else text
        )
    with pytest.raises(SystemExit, match=changed):
        build_dist.read_version(tmp_path)


def test_release_notes_are_the_newest_section() -> None:
    changelog = CHANGELOG.format("1.0.1 - 2026-02-01")
    assert build_dist.extract_release_notes(changelog, "1.0.1", "v1.0.1") == "### Fixed\n\n- New.\n"


@pytest.mark.parametrize(
    ("heading", "tag", "error"),
    [
        ("1.0.1 - 2026-02-01", "v1.0.2", "The tag is"),
        ("1.0.1 - Unreleased", "v1.0.1", "CHANGELOG"),
        ("1.0.2 - 2026-02-01", "v1.0.1", "CHANGELOG"),
    ],
)
def test_tag_must_match_the_version_and_a_dated_section(heading: str, tag: str, error: str) -> None:
    with pytest.raises(SystemExit, match=error):
        build_dist.extract_release_notes(CHANGELOG.format(heading), "1.0.1", tag)


@pytest.mark.parametrize(
    ("files_url", "expected"),
    [("https://example.com/v1/", "[Guide](https://example.com/v1/docs/a.md#b)"), (None, "Guide")],
)
def test_relative_links_become_absolute_or_text(files_url: str | None, expected: str) -> None:
    kept = " and [Site](https://example.org/)"
    page = "[Guide](../../docs/a.md#b)" + kept
    assert build_dist.resolve_links(page, "sdk/js/README.md", files_url) == expected + kept


def test_untracked_files_are_left_out(tmp_path: Path) -> None:
    for name in ("code.py", "secret.key"):
        (tmp_path / name).touch()
    subprocess.run(["git", "init", "-q"], cwd=tmp_path, check=True)
    subprocess.run(["git", "add", "code.py"], cwd=tmp_path, check=True)
    build_dist.copy_tracked_files(tmp_path, tmp_path / "copy")
    assert [path.name for path in (tmp_path / "copy").iterdir()] == ["code.py"]
