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


def run_git(clone: Path, *arguments: str | Path, timeout: float | None = None) -> bytes:
    # With a relative core.hooksPath in your settings, a pull request could supply a hook.
    command = ["git", "--git-dir", clone, "-c", f"core.hooksPath={os.devnull}", *arguments]
    environment = {**os.environ, "GIT_TERMINAL_PROMPT": "0"}
    return subprocess.check_output(command, env=environment, timeout=timeout)


def check_out(clone: Path, folder: Path, base: str, head: str) -> None:
    """Save a commit's files and its diff. A retry keeps the edits that were already approved."""
    if not all(re.fullmatch("[0-9a-f]{40}", commit) for commit in (base, head)):
        raise ValueError("The webhook's base.sha and head.sha must be commit IDs.")
    files, diff = folder / head[:7], folder / f"{head[:7]}.diff"
    # The branch may have moved since, so fetch the commit that the trusted author pushed.
    run_git(clone, "fetch", "--quiet", "origin", base, head)
    if not (diff.exists() and files.exists()):
        shutil.rmtree(files, ignore_errors=True)  # An earlier checkout may have been interrupted.
        run_git(clone, "worktree", "add", "--quiet", "--force", "--force", "--detach", files, head)
    diff.write_bytes(run_git(clone, "diff", "--no-color", "--no-ext-diff", f"{base}...{head}"))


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
