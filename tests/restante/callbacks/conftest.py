"""An agent that may register callbacks, and a receiver that accepts every delivery."""

from __future__ import annotations

import pytest

from tests.restante.callbacks.fakes import VERBS, Hooks, answer_with
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import AgentInbox, make_tenant


@pytest.fixture
def hooks(database: TestDatabase) -> Hooks:
    fake = Hooks(database)
    answer_with(fake, 200)
    return fake


@pytest.fixture
def inbox(database: TestDatabase) -> AgentInbox:
    return make_tenant(database).agent(verbs=VERBS)
