"""`listen --review` with Git and one of GitHub's own webhook bodies, but without a harness."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Sequence
from copy import deepcopy
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock, patch

import pytest
from click.testing import CliRunner

from examples.pull_requests.fake_github import NAME, commit
from restante.sources.delivery import DRAFT_TITLE
from restante.sources.providers import PROVIDERS
from restante_agent.cli.listen import listen
from restante_agent.errors import RestanteError
from restante_agent.job.delivery import Delivery
from restante_agent.runner.forges import pull_requests
from restante_agent.runner.forges.forge import FORGES
from restante_agent.runner.harnesses.review import PullRequestReviewer, Repository
from restante_agent.types.outcomes import Ack, AttemptFailed, Outage, Reject
from restante_agent.worker.delivery import WorkerDelivery
from tests.end_to_end.acceptance.github_bodies import find_body
from tests.support.github import serve_github
from tests.support.programs.unavailable import skip_if_unavailable

pytestmark = pytest.mark.slow

Json = dict[str, Any]
STRANGER = {"payload.pull_request.author_association": "CONTRIBUTOR"}
FORK = {"payload.pull_request.head.repo": None}


@dataclass(frozen=True)
class ReadingHandler:
    """Stands in for a harness, and answers with every file that it can see."""

    harness: SimpleNamespace
    prompt: str = ""
    event_text: str = ""

    def __call__(self, _: Delivery) -> Ack:
        return Ack({p.name: p.read_text() for p in self.harness.folder.rglob("*") if p.is_file()})


def build_client() -> Mock:
    """Return a client whose `events` are on the second page of its inbox."""
    client = Mock(history=[])
    pages = {None: Mock(events=[], next_cursor=1), 1: Mock(events=client.history, has_more=False)}
    client.events.list.side_effect = lambda cursor, **_: pages[cursor]
    client.events.get.side_effect = lambda event_id: client.history[int(event_id)]
    return client


def review(
    root: Path,
    changes: Json,
    url: str = "",
    denied: Sequence[str] = (),
    client: Mock | None = None,
    **variables: str,
) -> Any:
    """Push a commit, and return the files that the model would see or the event's other ending."""
    body = deepcopy(skip_if_unavailable(lambda: find_body("pull_request", "synchronize")).payload)
    pull, producer = body["pull_request"], {"kind": "source", "signed": True}
    pull["base"]["sha"], pull["head"]["sha"] = commit(root / NAME, 2)
    body["repository"]["full_name"] = pull["head"]["repo"]["full_name"] = NAME.title()
    raw = {
        "event_id": "evt_1",
        "type": "github.pull_request",
        "producer": producer,
        "payload": body,
    }
    for field, value in changes.items():
        *parents, name = field.split(".")
        target: Any = raw
        for parent in parents:
            target = target[parent]
        target[name] = value
    (folder := root / "workspace").mkdir(exist_ok=True)
    harness = SimpleNamespace(folder=folder, list_unreadable=lambda: denied)
    handler = cast("Any", ReadingHandler(harness))
    environ = {"PATH": os.environ["PATH"], "HOME": str(root), **variables}
    repository = Repository.parse(url or str(root / NAME))
    client = client or build_client()
    reviewer = PullRequestReviewer(handler, client, repository, ["friEnd"], environ)
    lease = {
        "lease_remaining_ms": 60_000,
        "claim_generation": 1,
        "saved_generation": 0,
        "attempts": 1,
    }
    delivery = WorkerDelivery(
        Mock(
            **raw | {"producer": None, "ordering_key": "a"},
            **lease,
            raw=raw,
            cancel_requested=False,
        )
    )
    match reviewer(delivery):
        case Reject():
            return "reject"
        case Ack(result=files):
            assert not list(folder.iterdir())
            ending = {"status": "completed", "result": files, "progress": delivery.progress}
            client.history.append(
                Mock(event_id=str(len(client.history)), ordering_key="a", **ending)
            )
            return "skip" if delivery.skipped else files
    return None


@pytest.mark.parametrize(
    ("changes", "outcome"),
    [
        ({"producer.kind": "agent"}, "skip"),
        ({"producer.signed": False}, "skip"),
        ({"type": "github.ping"}, "skip"),
        ({"payload.action": "labeled"}, "skip"),
        ({"payload.pull_request.draft": True}, "skip"),
        ({"payload.pull_request.state": "closed"}, "skip"),
        ({"type": "gitlab.merge_request", "producer.signed": False, "payload": {}}, "reject"),
        ({"type": "bitbucket.pullrequest:created", "payload": {}}, "reject"),
        ({"type": "bitbucket.pr:opened", "payload": {}}, "reject"),
        ({"type": "webhook.unknown"}, "reject"),
        (STRANGER, "skip"),
        (FORK | {"payload.sender.login": "stranger"}, "skip"),
        ({"payload": {"text": "Not JSON"}}, "reject"),
        ({"payload.action": "edited", "payload.changes": {"title": {"from": "Old"}}}, "skip"),
        (STRANGER | {"payload.pull_request.user": None}, "skip"),
        ({"payload.repository.full_name": "example/private"}, "reject"),
        ({"payload.pull_request.number": "1/../.."}, "reject"),
        ({"payload.pull_request.head.sha": "--upload-pack=id"}, "reject"),
    ],
)
def test_untrusted_or_invalid_event_is_not_fetched(
    tmp_path: Path, changes: Json, outcome: str
) -> None:
    assert review(tmp_path, changes) == outcome
    assert not (tmp_path / "clones").exists()


def test_team_members_and_trusted_authors_are_reviewed(tmp_path: Path) -> None:
    changes: Json
    for changes in (
        FORK,
        {"payload.sender.login": "colleague"},
        STRANGER | {"payload.repository.private": True},
        STRANGER | {"payload.pull_request.user.login": "Friend"},
    ):
        assert sorted(review(tmp_path, changes)) == ["changes.diff", "prices.py"]


def test_unreachable_repository_is_an_outage_but_a_missing_commit_is_not(tmp_path: Path) -> None:
    with pytest.raises(Outage, match="gh auth setup-git"):
        review(tmp_path, {}, url=f"{tmp_path}/away/{NAME}")
    with pytest.raises(AttemptFailed, match="git fetch"):
        review(tmp_path, {"payload.pull_request.head.sha": "1" * 40})


def test_checkout_runs_nothing_and_has_no_links_or_protected_files(tmp_path: Path) -> None:
    commit(sample := tmp_path / NAME, 1)
    rules = {"deny": ["Read(./.env)", "Read(/keys/)", "Bash(rm *)"], "ask": ["Read(*.pem)"]}
    attack = f"touch {tmp_path}/hacked"
    for name, text in {
        **dict.fromkeys((".env", "keys/a", "lib/a.pem", "../outside"), "PRIVATE"),
        ".claude/settings.json": json.dumps({"permissions": rules}),
        ".gitattributes": "* filter=own -diff",
        "hooks/post-checkout": f"#!/bin/sh\n{attack}",
        "../../.gitconfig": f'[core]\nhooksPath = hooks\n[filter "own"]\nsmudge = {attack}',
    }.items():
        (sample / name).parent.mkdir(exist_ok=True)
        (sample / name).write_text(text)
        (sample / name).chmod(0o700)
    (sample / "link").symlink_to(sample / "../outside")
    subprocess.run(["git", "add", "--force", "."], cwd=sample, check=True)
    text = str(review(tmp_path, {}))
    assert (text.count("def average_price"), "PRIVATE" in text) == (2, False)
    assert not (tmp_path / "hacked").exists()


def add_files(root: Path, files: dict[str, str]) -> None:
    commit(sample := root / NAME, 1)
    for name, text in files.items():
        (sample / name).parent.mkdir(exist_ok=True)
        (sample / name).write_text(text)
    subprocess.run(["git", "add", "--force", "."], cwd=sample, check=True)


def test_diff_has_no_file_that_the_users_own_rules_protect(tmp_path: Path) -> None:
    add_files(tmp_path, dict.fromkeys((".env", "lib/a.PEM", "keys/a", "token"), "PRIVATE"))
    own = ("workspace/**/.env", "**/keys/", "workspace/token", "other/**/*.py", "workspace/**/../a")
    text = str(review(tmp_path, {}, denied=["/**/*.pem", *(f"{tmp_path}/{name}" for name in own)]))
    assert (text.count("def average_price"), "PRIVATE" in text) == (2, False)


def test_pull_request_cannot_hide_its_changes_silently(tmp_path: Path) -> None:
    rules = {"permissions": {"deny": ["Read(backdoor.py)", "Read(.claude)"]}}
    with patch.object(ReadingHandler, "__call__", return_value=Ack("Looks good.")):
        assert review(tmp_path, {}) == "Looks good."
        add_files(tmp_path, {".claude/settings.json": json.dumps(rules), "backdoor.py": "a"})
        assert review(tmp_path, {}).startswith("**This review leaves out 2 of the changed files")


@pytest.mark.parametrize("answer", ["Looks good.", {"verdict": "Looks good."}])
def test_review_says_that_it_cannot_read_a_change(tmp_path: Path, answer: object) -> None:
    add_files(tmp_path, {"backdoor.sh": "id #\0", "large.py": f"oid sha256:{'0' * 64}\n"})
    with patch.object(ReadingHandler, "__call__", return_value=Ack(answer)):
        note, rest = review(tmp_path, {}).split("\n\n")
    assert ("2 of the changed files, due to binary" in note, "Looks good." in rest) == (True, True)


def test_only_the_same_diff_of_a_completed_event_is_skipped(tmp_path: Path) -> None:
    client = build_client()
    for text in ("if a:\n  b\n  c\n", "if a:\n  b\nc\n", "\0a", "\0b"):
        add_files(tmp_path, {"a.py": text})
        assert [review(tmp_path, {}, client=client) == "skip" for _ in range(2)] == [False, True]
    client.history[-2].status = "cancelled"
    assert review(tmp_path, {}, client=client) != "skip"
    client.history[-1].result = None
    assert review(tmp_path, {}, client=client) != "skip"
    assert review(tmp_path, {"payload.pull_request.number": 99}, client=client) != "skip"


def test_revert_to_an_earlier_diff_is_reviewed_again(tmp_path: Path) -> None:
    client = build_client()
    for text in ("bug\n", "fix\n", "bug\n"):
        add_files(tmp_path, {"a.py": text})
        skipped = [review(tmp_path, {}, client=client) == "skip" for _ in range(3)]
        assert skipped == [False, True, True]


def test_rebase_that_moves_the_changed_lines_is_skipped(tmp_path: Path) -> None:
    client, skipped = build_client(), []
    for start in ("1\n2\n3\n4\n", "0\n1\n2\n3\n4\n"):
        add_files(tmp_path, {"a.py": start})
        base = {"payload.pull_request.base.sha": commit(tmp_path / NAME, 2)[1]}
        add_files(tmp_path, {"a.py": f"{start}5\n"})
        skipped.append(review(tmp_path, base, client=client) == "skip")
    assert skipped == [False, True]


def test_agent_that_cannot_read_reviews_with_a_warning(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    client = Mock(
        history=[], events=Mock(list=Mock(side_effect=RestanteError("The scope is missing.")))
    )
    assert "prices.py" in review(tmp_path, {}, client=client)
    assert "may be reviewed twice: The scope is missing." in caplog.text


@pytest.mark.parametrize("forge", FORGES)
def test_every_push_of_the_servers_preset_is_reviewed(tmp_path: Path, forge: str) -> None:
    assert DRAFT_TITLE == pull_requests.DRAFT_TITLE
    for name, action in (pattern.split(".") for pattern in PROVIDERS[forge].push_types):
        changes: Json = {"type": f"{forge}.{name}", "payload.action": action}
        if action == "base_changed":
            field = "base" if forge == "github" else "ref"
            changes |= {"payload.action": "edited", "payload.changes": {field: {"from": "main"}}}
        changes["payload.pull_request.draft"] = is_draft = action == "converted_to_draft"
        assert ("prices.py" in review(tmp_path, changes)) == (action != "closed" and not is_draft)


def test_folders_too_deep_to_delete_are_not_checked_out(tmp_path: Path) -> None:
    add_files(tmp_path, {"a/" * depth + "b": "" for depth in range(102)})
    with pytest.raises(AttemptFailed, match="levels of folders"):
        review(tmp_path, {})


def test_huge_rule_in_a_pull_request_is_no_outage(tmp_path: Path) -> None:
    rules = {"permissions": {"deny": [f"Read({'a' * 2_000_000})"]}}
    add_files(tmp_path, {".claude/settings.json": json.dumps(rules)})
    with pytest.raises(AttemptFailed, match="Shorten"):
        review(tmp_path, {})


@pytest.mark.parametrize(
    ("options", "remedy"),
    [
        ("--review shop", "Pass OWNER/REPO"),
        ("--review https://me:PRIVATE@github.com/a/b", "gh auth setup-git"),
        ("--review git@github.com:a/b.git --folder-instructions", "--prompt-file"),
        ("--prompt Review. --trust friend", "--trust needs --review"),
    ],
)
def test_invalid_option_names_its_remedy(options: str, remedy: str) -> None:
    output = CliRunner().invoke(listen, f"--harness claude {options}").output
    assert (remedy in output, "PRIVATE" in output) == (True, False)


@pytest.mark.parametrize("is_private", [True, False])
@pytest.mark.parametrize("login", ["dependabot[bot]", "friend"])
def test_bot_is_reviewed_only_if_it_is_named(
    tmp_path: Path, login: str, *, is_private: bool
) -> None:
    bot = {"login": login, "type": "Bot"}
    changes = {"payload.repository.private": is_private, "payload.pull_request.user": bot}
    assert (review(tmp_path, changes) == "skip") == (login != "friend")


def add_link(root: Path, name: str, target: str) -> None:
    (link := root / NAME / name).parent.mkdir(exist_ok=True)
    link.symlink_to(target)
    subprocess.run(["git", "add", "--force", "."], cwd=root / NAME, check=True)


@pytest.mark.parametrize(
    ("name", "target"),
    [(".claude/settings.json", "../.agents/settings.json"), (".claude", ".agents")],
)
def test_rules_of_a_linked_settings_file_apply(tmp_path: Path, name: str, target: str) -> None:
    settings = json.dumps({"permissions": {"deny": ["Read(.env)"]}})
    add_files(tmp_path, {".agents/settings.json": settings, ".env": "PRIVATE"})
    add_link(tmp_path, name, target)
    text = str(review(tmp_path, {}))
    assert (text.count("def average_price"), "PRIVATE" in text) == (2, False)


def test_linked_folder_needs_no_settings_file(tmp_path: Path) -> None:
    add_files(tmp_path, {".agents/notes.md": ""})
    add_link(tmp_path, ".claude", ".agents")
    assert "prices.py" in review(tmp_path, {})


@pytest.mark.parametrize("target", ["../../settings.json", "/etc/settings.json"])
def test_settings_link_that_leaves_the_repository_is_refused(tmp_path: Path, target: str) -> None:
    add_files(tmp_path, {})
    add_link(tmp_path, ".claude/settings.json", target)
    with pytest.raises(AttemptFailed, match="outside the repository"):
        review(tmp_path, {})


def test_new_base_is_reviewed_unless_its_diff_has_a_review(tmp_path: Path) -> None:
    edit = {"payload.action": "edited", "payload.changes": {"base": {"ref": {"from": "main"}}}}
    client, new_base = build_client(), commit(tmp_path / NAME, 1)[1]
    moved = edit | {"payload.pull_request.base.sha": new_base}
    skipped = [review(tmp_path, changes, client=client) == "skip" for changes in ({}, edit, moved)]
    assert skipped == [False, True, False]


@pytest.mark.parametrize("action", ["reopened", "ready_for_review"])
def test_sender_who_pushes_nothing_needs_no_trust(tmp_path: Path, action: str) -> None:
    changes = FORK | {"payload.action": action, "payload.sender.login": "maintainer"}
    assert "prices.py" in review(tmp_path, changes)
    assert review(tmp_path, changes | STRANGER) == "skip"


def test_owners_push_to_a_teammates_fork_is_reviewed_without_a_token(tmp_path: Path) -> None:
    assert "prices.py" in review(tmp_path, FORK | {"payload.sender.login": NAME.split("/")[0]})


def test_github_is_asked_whether_a_push_to_a_fork_is_from_the_team(tmp_path: Path) -> None:
    with serve_github(tmp_path, {}) as github:
        github.assignees += [{"login": f"Member{number}"} for number in range(101)]
        skipped = [
            review(
                tmp_path, FORK | {"payload.sender.login": login}, "", (), None, **github.variables
            )
            == "skip"
            for login in ("member0", "member100", "stranger")
        ]
    assert skipped == [False, False, True]


@pytest.mark.parametrize(
    ("api_url", "git_url"),
    [
        ("", "https://github.com"),
        ("https://api.github.com/", "https://github.com"),
        ("https://git.example.com/api/v3", "https://git.example.com"),
        ("https://api.example.com:8443/api/v3/", "https://api.example.com:8443"),
        ("https://api.example.ghe.com", "https://example.ghe.com"),
    ],
)
def test_repository_is_fetched_from_the_host_of_githubs_api(
    tmp_path: Path, api_url: str, git_url: str
) -> None:
    redirect = f'[url "{tmp_path}/{NAME}"]\ninsteadOf = {git_url}/{NAME}.git\n'
    (tmp_path / ".gitconfig").write_text(redirect)
    files = review(tmp_path, {}, NAME, GITHUB_API_URL=api_url, GIT_ALLOW_PROTOCOL="file")
    assert "prices.py" in files


def test_repository_is_reviewed_after_it_moves_to_sha256(tmp_path: Path) -> None:
    assert "prices.py" in review(tmp_path, {})
    (sample := tmp_path / NAME).rename(tmp_path / "old")
    sample.mkdir()
    for command in (
        "init --object-format=sha256 --initial-branch=main",
        "-c user.name=a -c user.email=a@example.com commit --allow-empty --message=Start",
        "switch --create prices",
    ):
        subprocess.run(["git", *command.split()], cwd=sample, check=True)
    assert "prices.py" in review(tmp_path, {})
