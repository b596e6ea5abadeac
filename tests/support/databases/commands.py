"""Manage database servers: `python -m tests.support.databases.servers start|stop|kill KIND`."""

from __future__ import annotations

import argparse
import signal
import sys
from pathlib import Path

from tests.support.databases import servers
from tests.support.programs.debian import cache
from tests.support.programs.unavailable import Unavailable


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.support.databases.servers", description=__doc__
    )
    parser.add_argument("verb", choices=["start", "stop", "kill"])
    parser.add_argument("kind", choices=sorted(servers.KINDS))
    parser.add_argument(
        "--folder", type=Path, help="data folder (default: a folder in the test cache)"
    )
    parser.add_argument("--port", type=int, help="port to listen on (default: any free port)")
    parser.add_argument("--relaxed", action="store_true", help="do not flush at every commit")
    parser.add_argument(
        "--database",
        default="restante",
        help="database to create if it does not exist (default: %(default)s)",
    )
    parser.add_argument(
        "--option",
        action="append",
        default=[],
        help="an option for the database server, as in --option=--name=value (repeatable)",
    )
    args = parser.parse_args()
    folder: Path = args.folder or cache() / f"{args.kind}-by-hand"
    if args.verb != "start":
        number = signal.SIGTERM if args.verb == "stop" else signal.SIGKILL
        if not servers.stop_folder(folder, number):
            sys.exit(f"No {args.kind} server is running in {folder}.")
        return
    if servers.running_pid(folder):
        sys.exit(
            f"A {args.kind} server is already running in {folder} (pid "
            f"{servers.running_pid(folder)})."
        )
    try:
        server = servers.start(
            args.kind,
            folder,
            durable=not args.relaxed,
            options=args.option,
            port=args.port,
            tied=False,
        )
    except Unavailable as error:
        sys.exit(f"{args.kind}: {error}")
    server.execute(f"CREATE DATABASE IF NOT EXISTS `{args.database}` CHARACTER SET utf8mb4")
    print(server.url + args.database)
