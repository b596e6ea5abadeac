"""Compare the benchmark results of two releases, and exit with status 1 on a regression.

`python -m bench --keep-history VERSION` saves a release's results in bench/history.
"""

from __future__ import annotations

import argparse
import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

FOLDER = Path(__file__).with_name("history")
TOLERANCE = 0.1
"""A value may be worse by this fraction before it counts as a regression and not as noise."""

Release = Mapping[str, Any]


def save(version: str, results: Mapping[str, Any], folder: Path = FOLDER) -> Path:
    """Save a run's results as a release, and return the file. Raises ValueError for a bad name."""
    if not version.replace(".", "").replace("-", "").isalnum():
        raise ValueError(
            f"{version!r} is not a valid version. Use letters, digits, dots and hyphens."
        )
    folder.mkdir(exist_ok=True)
    file = folder / f"{version}.json"
    file.write_text(json.dumps(summarize(version, results), indent=1) + "\n")
    return file


def summarize(version: str, results: Mapping[str, Any]) -> dict[str, Any]:
    """Reduce a run's results to its targets and a machine description without local paths."""
    machine = results["machine"]
    return {
        "version": version,
        "measured_at": machine["began"],
        "machine": {name: machine[name] for name in ("processors", "memory_gib", "python")},
        "servers": {kind: settings["version"] for kind, settings in results["servers"].items()},
        "short": results["arguments"]["short"],
        "promises": {
            target["what"]: {
                "figure": round(target["figure"], 4),
                "bound": target["bound"],
                "at_least": target["at_least"],
                "kept": target["kept"],
            }
            for target in results["promises"]
        },
    }


def find_regressions(older: Release, newer: Release) -> Iterator[str]:
    """Yield a line for each target that is newly missed, over 10% worse, or no longer measured."""
    before, after = older["promises"], newer["promises"]
    for name, old in before.items():
        if name not in after:
            yield f"not measured  {name}"
            continue
        new = after[name]
        change = old["figure"] - new["figure"]
        loss = change if old["at_least"] else -change
        missed = old["kept"] and not new["kept"]
        if missed or loss > TOLERANCE * abs(old["figure"]):
            label = "missed" if missed else "worse"
            yield f"{label:<12}  {name}: {old['figure']:.2f}, now {new['figure']:.2f}"


def load_releases(folder: Path = FOLDER) -> list[Release]:
    """Return the saved releases, oldest measurement first."""
    releases = [json.loads(file.read_text()) for file in folder.glob("*.json")]
    return sorted(releases, key=lambda release: release["measured_at"])


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.history", description=__doc__)
    parser.add_argument("versions", nargs="*", help="two versions (default: the newest two)")
    args = parser.parse_args()
    saved = {release["version"]: release for release in load_releases()}
    chosen = args.versions or list(saved)[-2:]
    if len(chosen) != 2 or not set(chosen) <= saved.keys():
        parser.error(f"two saved releases are required (available: {', '.join(saved) or 'none'})")
    older, newer = (saved[version] for version in chosen)
    print(f"{older['version']} -> {newer['version']}")
    if older["short"] or newer["short"] or older["servers"] != newer["servers"]:
        print("  Warning: one run used --short, or the database versions differ.")
    lines = list(find_regressions(older, newer))
    for line in lines or ["no regressions"]:
        print(f"  {line}")
    raise SystemExit(bool(lines))


if __name__ == "__main__":
    main()
