"""Accept pull requests from trusted authors, and check them out for a coding agent.

This is a filter for `restante-agent listen --only-if`. It needs only Python and Git.
See docs/get-started/review-pull-requests.md.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

REVIEW, SKIP, OUTAGE = 0, 1, 69
ACTIONS = ("opened", "reopened", "synchronize", "ready_for_review")
SETTINGS = ".claude/settings.json"


def run_git(clone: Path, *arguments: str | Path, timeout: float | None = None) -> bytes:
    # With a relative path in one of these settings, a pull request could supply the program.
    settings = ["-c", f"core.hooksPath={os.devnull}", "-c", "core.fsmonitor="]
    command = ["git", "--git-dir", clone, *settings, *arguments]
    environment = {**os.environ, "GIT_TERMINAL_PROMPT": "0"}
    return subprocess.check_output(command, env=environment, timeout=timeout)


def list_protected(clone: Path, commit: str) -> list[str]:
    """Return patterns for the files that the repository's rules keep Claude Code from reading.

    The listener works in the folder above the checkouts, so it does not see these rules.
    """
    if not run_git(clone, "ls-tree", commit, SETTINGS):
        return []
    settings = json.loads(run_git(clone, "show", f"{commit}:{SETTINGS}").strip() or "{}")
    permissions, patterns = settings.get("permissions", {}), []
    for rule in permissions.get("deny", []) + permissions.get("ask", []):
        if found := re.fullmatch(r"Read\((?!//|~|!|\.\./)(?:\./)?(.+?)/?\)", rule):
            pattern = found[1][1:] if found[1].startswith("/") else f"**/{found[1]}"
            patterns += [pattern, f"{pattern}/**"]
    return patterns


def check_out(clone: Path, folder: Path, base: str, head: str) -> None:
    """Save a commit's files and its diff. A retry keeps the edits that were already approved."""
    if not all(re.fullmatch("[0-9a-f]{40}", commit) for commit in (base, head)):
        raise ValueError("The webhook's base.sha and head.sha must be commit IDs.")
    files, diff = folder / head[:7], folder / f"{head[:7]}.diff"
    refuse_links(files, diff)
    # The branch may have moved since, so fetch the commit that the trusted author pushed.
    run_git(clone, "fetch", "--quiet", "origin", base, head)
    protected = list_protected(clone, base) + list_protected(clone, head)
    if not (diff.exists() and files.exists()):
        shutil.rmtree(files, ignore_errors=True)  # An earlier checkout may have been interrupted.
        # A link could point into another checkout. Git saves it as a text file instead.
        run_git(clone, "config", "core.symlinks", "false")
        options = ["--quiet", "--force", "--force", "--detach", "--no-checkout"]
        run_git(clone, "worktree", "add", *options, files, head)
        if protected:
            patterns = ["/*", *(f"!/{pattern}" for pattern in protected)]
            run_git(files / ".git", "-C", files, "sparse-checkout", "set", "--no-cone", *patterns)
        run_git(files / ".git", "-C", files, "reset", "--quiet", "--hard")
    options = ["--no-color", "--no-ext-diff", "--no-textconv"]
    excluded = [f":(exclude,glob){pattern}" for pattern in protected]
    diff.write_bytes(run_git(clone, "diff", *options, f"{base}...{head}", "--", *excluded))


def refuse_links(*paths: Path) -> None:
    """Stop at a link, with which a model could make this script change files outside `work`."""
    for path in paths:
        if path.is_symlink():
            raise ValueError(f"{path.name} in the work folder is a symbolic link. Delete it.")


def remove_checkouts(clone: Path, folder: Path) -> None:
    """Remove a pull request's checkouts. Git refuses to remove one with uncommitted edits."""
    for diff in folder.glob("*.diff"):
        with suppress(subprocess.CalledProcessError):
            run_git(clone, "worktree", "remove", diff.with_suffix(""))
            diff.unlink()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("root", type=Path, help="the folder that contains clone.git and work")
    parser.add_argument("--trust", nargs="+", required=True, type=str.lower, metavar="LOGIN")
    options = parser.parse_args()
    event = json.load(sys.stdin)

    # Any agent could publish the same payload. Only an inbound webhook proves GitHub's signature.
    if (event["producer"]["kind"], event["type"]) != ("source", "github.pull_request"):
        return SKIP
    payload = event["payload"]
    if payload.get("truncated"):
        raise ValueError("The webhook is too large, or its content type is not application/json.")
    pull, root = payload["pull_request"], options.root.expanduser().resolve()
    clone, folder = root / "clone.git", root / "work" / f"pr-{pull['number']:d}"
    refuse_links(folder)
    if payload["action"] == "closed":
        remove_checkouts(clone, folder)
    if payload["action"] not in ACTIONS or pull["draft"]:
        return SKIP
    if any(
        user["login"].lower() not in options.trust for user in (pull["user"], payload["sender"])
    ):
        return SKIP

    try:
        run_git(clone, "ls-remote", "origin", "HEAD", timeout=20)
    except subprocess.SubprocessError:
        print("Cannot reach the repository. Check the network and Git's login.", file=sys.stderr)
        return OUTAGE
    check_out(clone, folder, pull["base"]["sha"], pull["head"]["sha"])
    return REVIEW


if __name__ == "__main__":
    sys.exit(main())
