"""Check the locked and vendored dependencies for known vulnerabilities. This needs the network.

The audit fails if the two main lock files or `static/vendor` have a vulnerability or cannot be
checked. Findings for the third-party programs that tests and benchmarks use are only reported,
because those programs are never shipped.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
PIP_AUDIT = "pip-audit==2.10.1"
VENDOR = "static/vendor"
MAIN_LOCKS = ("requirements.lock", "requirements-dev.lock")
TOOL_LOCKS = (
    "tests/support/programs/*/*.lock",
    "tests/support/programs/*/package-lock.json",
    "scripts/javascript/package-lock.json",
    "bench/*/requirements.txt",
    "bench/peers/*/package-lock.json",
)


def read_vendored_versions() -> dict[str, str]:
    """Return the version of each vendored npm package, from the table in the folder's README."""
    table = (ROOT / VENDOR / "README.md").read_text()
    versions = {}
    for path in sorted((ROOT / VENDOR).glob("*.js")):
        row = re.search(rf"\| `{re.escape(path.name)}` \| `(\S+)` \| (\S+) \|", table)
        if row is None or f"-{row[2]}." not in path.name:
            sys.exit(f"Add the package and version of {path.name} to {VENDOR}/README.md.")
        versions[row[1]] = row[2]
    return versions


def write_npm_lock(folder: Path, versions: dict[str, str]) -> Path:
    """Write an npm project that locks exactly these packages, and return its lock file."""
    manifest = {"dependencies": versions}
    packages = {f"node_modules/{name}": {"version": version} for name, version in versions.items()}
    (folder / "package.json").write_text(json.dumps(manifest))
    lock = folder / "package-lock.json"
    lock.write_text(json.dumps({"lockfileVersion": 3, "packages": {"": manifest, **packages}}))
    return lock


def install_pip_audit(folder: Path) -> None:
    """Install pip-audit into `folder`, which keeps its dependencies out of the lock files."""
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
    subprocess.run([*pip, "--no-compile", "--target", str(folder), PIP_AUDIT], check=True)


def audit_lock(name: str, lock: Path, pip_audit_folder: Path) -> bool:
    """Print a lock file's vulnerabilities. Return True if it was checked and has none."""
    print(f"\nAuditing {name}", flush=True)
    if lock.suffix == ".json":
        command, folder = ["npm", "audit", "--package-lock-only"], lock.parent
    else:
        # Without --strict, a package that cannot be looked up would pass.
        options = ["--strict", "--disable-pip", "--no-deps", "--requirement", str(lock)]
        command, folder = [sys.executable, "-m", "pip_audit", *options], pip_audit_folder
    return subprocess.run(command, cwd=folder, check=False).returncode == 0


def main() -> None:
    if shutil.which("npm") is None:
        sys.exit("The audit needs npm. Install Node.js and try again.")
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        locks = {VENDOR: write_npm_lock(folder, read_vendored_versions())}
        for pattern in (*MAIN_LOCKS, *TOOL_LOCKS):
            locks |= {str(path.relative_to(ROOT)): path for path in sorted(ROOT.glob(pattern))}
        install_pip_audit(folder)
        failed = {name for name, lock in locks.items() if not audit_lock(name, lock, folder)}
    required = {VENDOR, *MAIN_LOCKS}
    for name in sorted(failed - required):
        print(f"Warning: {name} has a vulnerability or could not be checked.", flush=True)
    if names := ", ".join(sorted(failed & required)):
        sys.exit(
            f"These have a vulnerability or could not be checked: {names}. To upgrade a package,"
            f' run `make lock LOCK_ARGS="--upgrade-package NAME"` or follow {VENDOR}/README.md.'
        )


if __name__ == "__main__":
    main()
