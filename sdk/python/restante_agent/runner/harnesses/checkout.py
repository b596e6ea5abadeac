"""Saving the files and the diff of an untrusted commit, without running anything from it."""

from __future__ import annotations

import errno
import json
import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryDirectory

from restante_agent.runner.listener.child_process import ChildProcess
from restante_agent.types import FailureOutcome
from restante_agent.types.outcomes import AttemptFailed, Outage
from restante_agent.worker.delivery import WorkerDelivery

TIMEOUT_SECONDS = 30 * 60
"""The first fetch downloads the repository's whole history."""
PROBE_SECONDS = 30
MAX_DEPTH = 100
"""`shutil.rmtree` cannot delete a much deeper checkout, so later reviews could read it."""
_GIT_SETTINGS = (
    f"core.hooksPath={os.devnull}",
    "core.fsmonitor=",
    "core.symlinks=false",  # A link could lead out of the folder, so it becomes a text file.
    "submodule.recurse=false",
    "http.lowSpeedLimit=1",  # After a sleep, a download would wait on a dead connection.
    "http.lowSpeedTime=60",
)
# This overrides the commit's .gitattributes, which could run a filter or hide a change.
_ATTRIBUTES = "* -filter -ident !working-tree-encoding !diff\n"
_CLAUDE_SETTINGS = ".claude/settings.json"
_READ_RULE = re.compile(r"Read\((?!//|~|!|\.\./)(?:\./)?(.+?)/?\)")
# A rebase changes these. `git patch-id` would also ignore indentation, which can change a program.
_POSITIONS = re.compile(rb"^index .*\n(?=--- )|(?<=^@@ )[-+\d, ]+", re.MULTILINE)
_OPAQUE_CHANGE = re.compile(rb"^(Binary files |\+Subproject commit |\+oid sha256:)", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Diff:
    """A hash of a commit's changes, and the number of files that were left out for each reason."""

    id: str
    omitted: Mapping[str, int]


@dataclass(frozen=True, slots=True, repr=False)
class Clone:
    """A bare copy of the repository at `url`. Its commands stop when the delivery stops."""

    url: str
    path: Path
    environ: Mapping[str, str]
    delivery: WorkerDelivery

    def check_out(self, base: str, head: str, folder: Path, denied: Sequence[str]) -> Diff:
        """Save the commit `head` in `folder/files`, and its changes in `folder/changes.diff`.

        Both leave out the files that match a `denied` glob or the repository's own rules.

        Raises:
            Outage: The repository cannot be reached.
            AttemptFailed: These commits cannot be fetched or checked out.

        """
        (self.path / "info").mkdir(parents=True, exist_ok=True)
        (self.path / "info/attributes").write_text(_ATTRIBUTES)
        self._run("init", "--quiet", "--bare", "--template=")
        self._fetch(base, head)
        folders = self._run("ls-tree", "-rdz", "--name-only", head).split("\0")
        if any(name.count("/") >= MAX_DEPTH for name in folders):
            raise _fail(f"The commit has more than {MAX_DEPTH} levels of folders. Remove some.")
        protected = [*denied, *self._list_protected(base), *self._list_protected(head)]
        protected += [f"{pattern}/**" for pattern in protected]
        paths = ["--", ":/", *(f":(top,exclude,glob,icase){pattern}" for pattern in protected)]
        (files := folder / "files").mkdir()
        with TemporaryDirectory(dir=self.path) as scratch:
            variables = {"GIT_WORK_TREE": str(files), "GIT_INDEX_FILE": f"{scratch}/index"}
            self._run("checkout", "--quiet", head, *paths, variables=variables)
        return self._save_diff(f"{base}...{head}", paths, folder / "changes.diff")

    def _save_diff(self, commits: str, paths: Sequence[str], file: Path) -> Diff:
        diff = ["diff", "--no-color", "--no-ext-diff", "--no-textconv", "--ignore-submodules=none"]
        diff += ["--submodule=short", commits]
        with TemporaryDirectory(dir=self.path) as scratch:  # This diff has the protected files.
            self._run(*diff, "--full-index", f"--output={scratch}/diff")
            digest = sha256(_POSITIONS.sub(b"", Path(scratch, "diff").read_bytes())).hexdigest()
        self._run(*diff, f"--output={file}", *paths)
        names = [*diff, "--name-only", "--no-renames", "-z"]
        denied = self._run(*names).count("\0") - self._run(*names, *paths).count("\0")
        opaque = len(_OPAQUE_CHANGE.findall(file.read_bytes()))
        return Diff(digest, {"deny rules": denied, "binary content, Git LFS or submodules": opaque})

    def _fetch(self, base: str, head: str) -> None:
        # The branch may have moved, so fetch the commit that the trusted author pushed. Without
        # a reference, Git would download the history again next time.
        commits = [f"+{base}:refs/bases/{base}", head]
        try:
            self._run("fetch", "--quiet", "--no-tags", "--", self.url, *commits)
        except AttemptFailed:
            try:
                self._run("ls-remote", "--", self.url, "HEAD", timeout_seconds=PROBE_SECONDS)
            except AttemptFailed:
                raise Outage(
                    f"Git cannot read {self.url}. Check the network and --review. For a private"
                    " repository, pass its SSH URL, run `gh auth setup-git` for GitHub, or set the"
                    " URL and token of Gitea or Forgejo."
                ) from None
            raise

    def _list_protected(self, commit: str) -> list[str]:
        """Return patterns for the files that the repository's rules keep Claude Code from reading.

        The harness works in the folder above the checkout, so it does not see these rules.
        """
        query = f"{commit}:{_CLAUDE_SETTINGS}\n".encode()
        output = self._run("cat-file", "--batch=%(objecttype)", "--follow-symlinks", stdin=query)
        kind, _, text = output.partition("\n")
        if kind.startswith("symlink"):
            raise _fail(
                f"{_CLAUDE_SETTINGS} leads outside the repository in commit {commit}, so its rules"
                " cannot be read. Replace the symbolic link with a copy."
            )
        if kind != "blob":
            return []
        try:
            permissions = json.loads(text.strip("\ufeff \r\n") or "{}").get("permissions", {})
            rules = permissions.get("deny", []) + permissions.get("ask", [])
            names = [found[1] for found in map(_READ_RULE.fullmatch, rules) if found]
        except (AttributeError, TypeError, ValueError, RecursionError):
            raise _fail(f"{_CLAUDE_SETTINGS} is invalid in commit {commit}. Repair it.") from None
        return [name[1:] if name.startswith("/") else f"**/{name}" for name in names]

    def _run(
        self,
        *arguments: str,
        stdin: bytes = b"",
        variables: Mapping[str, str] | None = None,
        timeout_seconds: float = TIMEOUT_SECONDS,
    ) -> str:
        settings = [word for setting in _GIT_SETTINGS for word in ("-c", setting)]
        own = {"GIT_DIR": str(self.path), "GIT_TERMINAL_PROMPT": "0", **(variables or {})}
        argv = ["git", *settings, *arguments]
        try:
            child = ChildProcess(argv, {**self.environ, **own}, stdin=stdin, cwd=self.path)
        except OSError as error:
            if error.errno != errno.E2BIG:
                raise
            # As an outage, this commit would hold up every other review.
            raise _fail(f"The rules in {_CLAUDE_SETTINGS} are too long. Shorten them.") from None
        child.follow_lease(self.delivery)
        if child.wait(timeout_seconds) != 0:
            self.delivery.raise_if_stopped()
            raise _fail(f"`git {arguments[0]}` failed. See the listener's log.")
        return child.output_text


def _fail(message: str) -> AttemptFailed:
    return AttemptFailed("checkout_failed", message, outcome=FailureOutcome.NONE)
