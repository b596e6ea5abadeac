"""Make an agent of the OpenAI Agents SDK durable: replace `Runner` with `RestanteRunner`."""

from restante_agent.contrib.openai_agents.runner import RestanteRunner

__all__ = ["RestanteRunner"]
