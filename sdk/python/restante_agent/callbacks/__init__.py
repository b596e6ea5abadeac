"""Receive the events that the server posts to a callback (an outbound webhook).

`Receiver` runs the same handler as `Agent`. `Verifier` only verifies requests.
"""

from restante_agent.callbacks.keys import make_key_fetcher
from restante_agent.callbacks.receiver import Receiver
from restante_agent.callbacks.verifier import (
    ChallengeResponse,
    Message,
    VerificationError,
    Verifier,
)

__all__ = [
    "ChallengeResponse",
    "Message",
    "Receiver",
    "VerificationError",
    "Verifier",
    "make_key_fetcher",
]
