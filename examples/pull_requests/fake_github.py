"""Stand in for GitHub: open pull requests in a sample repository, and print their comments.

See docs/get-started/review-pull-requests.md.
"""

import argparse
import hmac
import json
import os
import subprocess
import urllib.request
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import urlencode, urlsplit
from uuid import uuid4

NAME = "example/shop"
REPOSITORY = {"id": 1, "full_name": NAME, "html_url": f"https://github.example/{NAME}"}
CODE = "def average_price(prices):\n    return round(sum(prices) / (len(prices) - 1), {digits})\n"
Json = dict[str, Any]


def commit(repository: Path, digits: int) -> tuple[str, str]:
    """Commit a function with a bug to a branch, and return the IDs of its base and its head."""

    def run_git(*arguments: str) -> str:
        identity = ["-c", "user.name=teammate", "-c", "user.email=teammate@example.com"]
        environment = {"PATH": os.environ["PATH"]}  # Without HOME, Git ignores your settings.
        command = ["git", *identity, *arguments]
        return subprocess.check_output(command, cwd=repository, env=environment, text=True).strip()

    if not repository.exists():
        repository.mkdir(parents=True)
        run_git("init", "--quiet", "--initial-branch=main")
        run_git("commit", "--allow-empty", "--message=Start the shop")
        run_git("switch", "--quiet", "--create", "average-price")
    (repository / "prices.py").write_text(CODE.format(digits=digits))
    run_git("add", "prices.py")
    run_git("commit", "--allow-empty", "--message=Compute the average price")
    return run_git("rev-parse", "main"), run_git("rev-parse", "HEAD")


class FakeGitHub(HTTPServer):
    """Sends signed webhooks to `webhook["url"]`, and serves the API for comments on loopback."""

    def __init__(self, root: Path, webhook: Json, port: int) -> None:
        super().__init__(("127.0.0.1", port), CommentsHandler)
        self.repository, self.webhook = root / NAME, webhook
        self.comments: dict[int, list[Json]] = {1: [], 2: []}

    def open_pull_requests(self) -> None:
        """Open one pull request as a stranger, and one as a teammate who pushes five times."""
        commits = commit(self.repository, 7)
        self.announce(1, "stranger", "opened", *commits)
        self.announce(2, "teammate", "opened", *commits)
        for digits in (6, 5, 4, 3, 2):
            commits = commit(self.repository, digits)
            self.announce(2, "teammate", "synchronize", *commits)
        self.announce(2, "teammate", "labeled", *commits)

    def announce(self, number: int, author: str, action: str, base: str, head: str) -> None:
        pull = describe_pull_request(number) | {
            "user": {"login": author},
            "author_association": "MEMBER" if author == "teammate" else "NONE",
            "base": {"sha": base},
            "head": {"sha": head},
        }
        self.deliver("pull_request", author, {"action": action, "pull_request": pull})

    def add_comment(self, number: int, body: str) -> Json:
        issue = describe_pull_request(number)
        comment = {"body": body, "html_url": f"{issue['html_url']}#issuecomment-1"}
        self.comments[number].append(comment)
        print(f"\nNew comment on pull request {number}:\n{body}\n", flush=True)
        self.deliver(
            "issue_comment", "you", {"action": "created", "issue": issue, "comment": comment}
        )
        return comment

    def deliver(self, event: str, sender: str, payload: Json) -> None:
        """Post a webhook as a form, as GitHub does by default."""
        payload |= {"repository": REPOSITORY, "sender": {"login": sender, "type": "User"}}
        body = urlencode({"payload": json.dumps(payload)}).encode()
        signature = hmac.digest(self.webhook["secret"].encode(), body, "sha256").hex()
        headers = {
            "X-GitHub-Event": event,
            "X-GitHub-Delivery": str(uuid4()),
            "X-Hub-Signature-256": f"sha256={signature}",
        }
        request = urllib.request.Request(self.webhook["url"], body, headers)
        with urllib.request.urlopen(request, timeout=60) as response:
            outcome = json.load(response)["outcome"]
        print(f"{event} {payload['action']} by {sender}: {outcome}", flush=True)


def describe_pull_request(number: int) -> Json:
    url = f"{REPOSITORY['html_url']}/pull/{number}"
    return {"number": number, "title": "Add the average price", "html_url": url}


class CommentsHandler(BaseHTTPRequestHandler):
    """Serves /repos/example/shop/issues/NUMBER/comments."""

    server: FakeGitHub

    @property
    def number(self) -> int:
        path = urlsplit(self.path).path
        return int(path.removeprefix(f"/repos/{NAME}/issues/").removesuffix("/comments"))

    def do_GET(self) -> None:
        self.answer(200, self.server.comments[self.number])

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["body"]
        self.answer(201, self.server.add_comment(self.number, body))

    def answer(self, status: int, value: object) -> None:
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(value).encode())

    def log_message(self, *_: Any) -> None:
        pass


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("root", type=Path, help="the folder that contains webhook.json")
    parser.add_argument("--port", type=int, default=8001)
    options = parser.parse_args()
    webhook = json.loads((options.root / "webhook.json").read_text())
    with FakeGitHub(options.root, webhook, options.port) as github, suppress(KeyboardInterrupt):
        github.open_pull_requests()
        print(f"Waiting for comments at http://127.0.0.1:{github.server_port}", flush=True)
        github.serve_forever()


if __name__ == "__main__":
    main()
