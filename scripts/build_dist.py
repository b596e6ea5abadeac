"""Build the wheels, the source archives and the npm package into `dist/`.

The build uses a copy of the files that Git tracks, so local data and secrets stay out of it.
"""

from __future__ import annotations

import argparse
import json
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path
from urllib.parse import urljoin

ROOT = Path(__file__).resolve().parents[1]
PYTHON_PROJECTS = (".", "sdk/python")
READMES = ("restante_server/README.md", "sdk/python/README.md", "sdk/js/README.md")
VERSION_FILES = (
    "pyproject.toml",
    "restante/__init__.py",
    "sdk/python/restante_agent/version.py",
    "sdk/js/package.json",
    "sdk/js/lib/platform.js",
)


def read_version(root: Path) -> str:
    """Return the version of the packages. Exit if they differ."""
    version: str = tomllib.loads((root / "pyproject.toml").read_text())["project"]["version"]
    for name in VERSION_FILES:
        if not re.search(rf'version[_" :=]+"{re.escape(version)}"', (root / name).read_text()):
            sys.exit(f"pyproject.toml has the version {version}. Set the same version in {name}.")
    return version


def extract_release_notes(changelog: str, version: str, tag: str) -> str:
    """Return the newest section of the changelog. Exit unless it and the tag match the version."""
    if tag != f"v{version}":
        sys.exit(f"The tag is {tag}, but the packages have the version {version}. Use v{version}.")
    heading, _, notes = changelog.split("\n## ")[1].partition("\n")
    if not re.fullmatch(rf"{re.escape(version)} - \d{{4}}-\d\d-\d\d", heading):
        sys.exit(f'CHANGELOG.md starts with "{heading}". Change it to "{version} - YYYY-MM-DD".')
    return notes.strip() + "\n"


def resolve_links(markdown: str, path: str, files_url: str | None) -> str:
    """Make the relative links in the page at `path` absolute, because they break on PyPI and npm.

    Without `files_url`, the URL of the repository's root folder, only their text remains.
    """

    def resolve(link: re.Match[str]) -> str:
        return f"[{link[1]}]({urljoin(files_url + path, link[2])})" if files_url else link[1]

    return re.sub(r"\[([^\]]+)\]\((?!https?:|#)([^)]+)\)", resolve, markdown)


def copy_tracked_files(root: Path, target: Path) -> None:
    """Copy the files that Git tracks, with their uncommitted changes."""
    for name in run("git", "ls-files", "-z", cwd=root).split("\0"):
        if (root / name).is_file():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(root / name, target / name)


def add_project_urls(source: Path, repository_url: str, files_url: str) -> None:
    """Add the repository's URLs to the metadata. npm needs them to accept a provenance statement."""
    urls = {
        "Source": repository_url,
        "Documentation": f"{files_url}docs/README.md",
        "Changelog": f"{files_url}CHANGELOG.md",
        "Issues": f"{repository_url}/issues",
    }
    for project in PYTHON_PROJECTS:
        with (source / project / "pyproject.toml").open("a") as file:
            file.write("\n[project.urls]\n")
            file.writelines(f'{label} = "{url}"\n' for label, url in urls.items())
    path = source / "sdk/js/package.json"
    manifest = json.loads(path.read_text()) | {
        "repository": {"type": "git", "url": f"git+{repository_url}.git", "directory": "sdk/js"},
        "homepage": urls["Documentation"],
        "bugs": urls["Issues"],
    }
    path.write_text(json.dumps(manifest, indent=2) + "\n")


def run(*argv: str | Path, cwd: Path) -> str:
    """Return a command's output. If it fails, exit with its error."""
    if shutil.which(argv[0]) is None:
        sys.exit(f"Building the packages needs {argv[0]}. Install it and try again.")
    done = subprocess.run(argv, cwd=cwd, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"{argv[0]} failed with the exit code {done.returncode}:\n{done.stderr}")
    return done.stdout


def build_packages(output: Path, *, repository_url: str = "", tag: str = "") -> None:
    """Replace the folder `output` with the packages and, for a tag, the release notes."""
    version = read_version(ROOT)
    files_url = f"{repository_url}/blob/v{version}/" if repository_url else None
    shutil.rmtree(output, ignore_errors=True)
    output.mkdir()
    if tag:
        notes = extract_release_notes((ROOT / "CHANGELOG.md").read_text(), version, tag)
        (output / "notes.md").write_text(resolve_links(notes, "CHANGELOG.md", files_url))
    with tempfile.TemporaryDirectory() as folder:
        source = Path(folder)
        copy_tracked_files(ROOT, source)
        for name in READMES:
            (source / name).write_text(resolve_links((source / name).read_text(), name, files_url))
        if files_url:
            add_project_urls(source, repository_url, files_url)
        for project in PYTHON_PROJECTS:
            run(sys.executable, "-m", "hatchling", "build", "-d", output, cwd=source / project)
        run("npm", "pack", "--offline", "--pack-destination", output, cwd=source / "sdk/js")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--repository-url", default="", help="the repository's page on GitHub")
    parser.add_argument("--tag", default="", help="check this tag, and write its release notes")
    args = parser.parse_args()
    build_packages(ROOT / "dist", repository_url=args.repository_url.rstrip("/"), tag=args.tag)
    for path in sorted((ROOT / "dist").iterdir()):
        print(path.relative_to(ROOT))


if __name__ == "__main__":
    main()
