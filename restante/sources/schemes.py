"""The signature schemes of the supported providers."""

from __future__ import annotations

from enum import StrEnum


class Scheme(StrEnum):
    """How a provider signs and describes its deliveries."""

    GITHUB = "github"
    STRIPE = "stripe"
    SLACK = "slack"
    STANDARD_WEBHOOKS = "standard_webhooks"

    @property
    def type_prefix(self) -> str:
        """The start of every event type that a source with this scheme publishes."""
        return "webhook." if self is Scheme.STANDARD_WEBHOOKS else f"{self}."
