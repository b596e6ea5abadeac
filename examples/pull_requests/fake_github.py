"""Stand in for GitHub: commit to a sample repository, and send the signed webhook.

See docs/get-started/review-pull-requests.md.
"""

import argparse
import hmac
import json
import os
import subprocess
import urllib.request
from pathlib import Path
from typing import Any

BUGGY = "def average_price(prices):\n    return sum(prices) / (len(prices) - 1)\n"
FIXED = "def average_price(prices):\n    return sum(prices) / len(prices) if prices else None\n"


def commit(repository: Path, author: str, number: int, *, is_new: bool) -> tuple[str, str]:
    """Commit to a pull request's branch, and return the IDs of its base and its head."""

    def run_git(*arguments: str) -> str:
        identity = ["-c", f"user.name={author}", "-c", f"user.email={author}@example.com"]
        environment = {"PATH": os.environ["PATH"]}  # Without HOME, Git ignores your settings.
        command = ["git", *identity, *arguments]
        return subprocess.check_output(command, cwd=repository, env=environment, text=True).strip()

    if not repository.exists():
        repository.mkdir()
        run_git("init", "--quiet", "--initial-branch=main")
        run_git("commit", "--allow-empty", "--message=Start the shop")
    branch = f"change-{number}"
    run_git("switch", "--quiet", *(["--force-create", branch, "main"] if is_new else [branch]))
    (repository / "prices.py").write_text(BUGGY if is_new else FIXED)
    run_git("add", "prices.py")
    run_git("commit", "--allow-empty", "--message=Compute the average price")
    return run_git("rev-parse", "main"), run_git("rev-parse", "HEAD")


def deliver(url: str, secret: str, payload: dict[str, Any]) -> str:
    """Post a webhook as GitHub does, and return its outcome."""
    body = json.dumps(payload).encode()
    headers = {
        "Content-Type": "application/json",
        "X-GitHub-Event": "pull_request",
        "X-Hub-Signature-256": f"sha256={hmac.digest(secret.encode(), body, 'sha256').hex()}",
    }
    with urllib.request.urlopen(urllib.request.Request(url, body, headers), timeout=60) as response:
        return str(json.load(response)["outcome"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("root", type=Path, help="the folder that contains webhook.json")
    parser.add_argument("action", choices=["open", "push"], help="open adds a bug, push fixes it")
    parser.add_argument("number", type=int, help="the number of the pull request")
    parser.add_argument("--author", default="teammate")
    options = parser.parse_args()
    webhook = json.loads((options.root / "webhook.json").read_text())

    is_new, user = options.action == "open", {"login": options.author}
    base, head = commit(options.root / "sample", options.author, options.number, is_new=is_new)
    payload = {
        "action": "opened" if is_new else "synchronize",
        "sender": user,
        "pull_request": {
            "html_url": f"https://github.example/shop/pull/{options.number}",
            "number": options.number,
            "title": "Add the average price",
            "user": user,
            "draft": False,
            "base": {"sha": base},
            "head": {"sha": head},
        },
    }
    outcome = deliver(webhook["url"], webhook["secret"], payload)
    print(f"Pull request {options.number} by {options.author}: {outcome}")


if __name__ == "__main__":
    main()
