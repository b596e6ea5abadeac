"""An agent in each framework, and a tool for it."""

import pytest

from tests.sdk.python.contrib.frameworks import build_openai_agents, build_pydantic_ai


@pytest.fixture(params=[build_pydantic_ai, build_openai_agents])
def build(request):
    return request.param


@pytest.fixture
def sent():
    return []


@pytest.fixture
def send(sent):
    def send(text: str) -> str:
        sent.append(text)
        return f"sent {text}"

    return send


@pytest.fixture
def short_lease(monkeypatch):
    monkeypatch.setattr("restante_agent.testing._GRACE_SECONDS", 0.2)
