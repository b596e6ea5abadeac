"""Results that are saved only once something rests on them.

A model's response can make its agent's run fail. If it were saved at once, every retry would get it
again. So it is held until a step or a question follows it, and is lost if the handler fails first.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass, field

from restante_agent.types import Step


@dataclass(eq=False, slots=True)
class HeldResults:
    """The unsaved results of one agent's run.

    Attributes:
        is_needed: Returns whether the caller's new step or question can rest on them.
        steps: The results, oldest first.
        saving: The latest save of earlier ones.
        has_failed: Whether the run has raised an error, which they may have caused.

    """

    is_needed: Callable[[], bool]
    steps: list[Step] = field(default_factory=list)
    saving: Future[None] | None = None
    has_failed: bool = False
