"""Rules for server code. Import rules are in `.importlinter`."""

from __future__ import annotations

import ast
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.architecture.sources import calls, files, imports, name, names_used, tree
from tests.support.paths import ROOT

pytestmark = pytest.mark.quick

ENGINE = files(".py", "restante")
SERVER = files(".py", "restante", "blueprints", "restante_server")


def find_uses(
    paths: tuple[Path, ...], wrong: Callable[[str], bool], *, except_in: tuple[str, ...] = ()
) -> list[str]:
    """Return `file:line name` for each use of a forbidden name."""
    return [
        f"{name(path)}:{line} {used}"
        for path in paths
        if not name(path).startswith(except_in or ("\0",))
        for used, line in names_used(tree(path))
        if wrong(used)
    ]


def test_only_the_unit_of_work_commits_or_rolls_back() -> None:
    ends = (".commit", ".rollback")
    assert not find_uses(
        ENGINE,
        lambda used: used.endswith(ends),
        except_in=(
            "restante/storage/transaction.py",
            "restante/storage/delivery_session.py",
            "restante/storage/upgrade.py",
            # These check for lost commits between two units of work.
            "restante/storage/mysql/lost_commits.py",
            "restante/storage/mysql/application_marks.py",
        ),
    )


def test_the_engine_reads_no_environment() -> None:
    words = ("os.environ", "os.getenv", "environ")
    assert not find_uses(ENGINE, lambda used: used in words)


def test_the_engine_reads_no_wall_clock() -> None:
    clocks = {
        *("datetime.now", "datetime.utcnow", "datetime.today", "date.today"),
        *("time.time", "time.time_ns", "time.localtime", "time.gmtime"),
    }
    # SQLite uses the process's clock. The time prefix of an ID does not affect delivery order.
    allowed = ("restante/storage/clock.py", "restante/ids.py")
    assert not find_uses(
        ENGINE,
        lambda used: used in clocks or used.removeprefix("datetime.") in clocks,
        except_in=allowed,
    )


def test_the_engine_prints_nothing() -> None:
    words = ("print", "sys.stdout", "sys.stderr", "pprint")
    assert not find_uses(ENGINE, lambda used: used in words)


def test_no_statement_uses_returning() -> None:
    """MySQL has no RETURNING clause, but MariaDB accepts it."""
    assert not find_uses(SERVER, lambda used: used.endswith(".returning"))


def test_blueprints_open_no_transaction_by_hand() -> None:
    words = (".execute", ".scalar", ".scalars", ".begin", ".commit", ".rollback", "text")
    wrong = [
        f"{name(path)}:{line} {called}"
        for path in files(".py", "blueprints")
        for called, line in calls(tree(path))
        if called.endswith(words[:-1]) or called == words[-1]
    ]
    assert not wrong


def test_no_blueprint_opens_a_unit_of_work_within_another() -> None:
    """A nested transaction deadlocks on SQLite and takes a second connection elsewhere."""
    opens = (
        *("database.run", "run_transaction", "run_as_caller"),
        *(".load_caller", "authenticator.reload"),
        *("identify", "authenticate_claims", "confirm_now", "check_signature"),
        *("flow.start", "flow.finish"),
        *(f"challenger.{verb}" for verb in ("register", "change", "activate")),
        *("challenger.rechallenge", "challenger.rechallenge_as_admin"),
    )
    wrong = [
        f"{name(path)}:{line} {called}"
        for path in files(".py", "blueprints")
        for function in ast.walk(tree(path))
        if isinstance(function, ast.FunctionDef)
        and any(argument.arg == "session" for argument in function.args.args)
        for called, line in calls(ast.Module(function.body, []))
        if called.endswith(opens)
    ]
    assert not wrong


def test_authlib_is_imported_only_for_oauth_and_oidc() -> None:
    allowed = ("blueprints/oauth/", "restante/members/oidc_", "restante_server/extensions.py")
    wrong = [
        f"{name(path)}:{line}"
        for path in (*SERVER, *(path for path in files(".py") if path.parent == ROOT))
        if not name(path).startswith(allowed)
        for module, line in imports(tree(path))
        if module.partition(".")[0] == "authlib"
    ]
    assert not wrong
