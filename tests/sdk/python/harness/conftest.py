"""Fixtures for `listen --harness`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.sdk.python.harness.approvals import EMAIL, Questions
from tests.sdk.python.harness.workstation import Workstation, open_workstation
from tests.sdk.python.logins import InvitedMember
from tests.sdk.python.real_server import SdkServer


@pytest.fixture
def station(real_server: SdkServer, tmp_path: Path) -> Iterator[Workstation]:
    with open_workstation(real_server, tmp_path) as opened:
        yield opened


@pytest.fixture(scope="session")
def person(real_server: SdkServer) -> Iterator[InvitedMember]:
    member = InvitedMember(real_server.served, real_server.tenant, EMAIL)
    with closing(member.http):
        yield member


@pytest.fixture
def questions(real_server: SdkServer, station: Workstation, person: InvitedMember) -> Questions:
    return Questions(real_server, station, person)
