"""The first rule: a step whose error was caught runs again only if the handler asks for a retry.

Otherwise, a later run could succeed there and take another path. It would do both a step and its
fallback, or skip a question. So each call that did not return is saved, and later runs get a copy.

The event keeps a log of rows named ``restante:caught-errors-1`` and so on. A row replaces the entries
of some step names, which have one entry for each call. Besides `describe_error`, an entry can have:

    cancelled   The call was cancelled. `by` is the step whose error has caused that.
    step        The step in whose function the call was.
    answers     How many answers the event had.
    after       The open question, and the refusals and inner answers that the run had read.
    order       A number that grows with each failure.
    next        The call that followed directly, which shows how the handler went on.
    on_redrive  The entries that replace those of this name once the event is redriven.
    retry       The questions that a retry waits for. With no other field, the entry is no failure.
"""

from __future__ import annotations

from asyncio import CancelledError
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import count
from typing import Any

from restante_agent._internal.logs import log
from restante_agent.errors import AskFailed
from restante_agent.job.calls import Call
from restante_agent.job.error_copies import LackingAttributeError, describe_error, is_partial
from restante_agent.types import ClaimedEvent, Step
from restante_agent.types.outcomes import Outage, Reject, Release

PREFIX = "restante:caught-errors-"
MAX_ROWS = 5_000
_MAX_LENGTH, _SHORT_LENGTH, _MAX_LONG_ENTRIES = 10_000, 500, 100
"""Later errors are shortened further, so that a failing batch leaves room for results."""
_TIMEOUTS = ("TimeoutError", "TooSlowError")
"""Those of AnyIO and Trio do not link to the cancellation from which they come."""
_STRAYED = (
    "A step is not retried, because the handler treats the copy of its error unlike the original."
    " Catch the original inside the step. step=%s"
)

Entry = dict[str, Any]


@dataclass(slots=True)
class _Failure:
    """A call that did not return in this run. `position` is how many answers the run had read."""

    name: str
    error: BaseException
    entry: Entry
    position: int
    is_final: bool = False


class Failures:
    """The failed calls of an event. The caller holds the run's lock.

    Args:
        event: The event with its saved steps, and its answers in the order of their questions.
        read: The names of the answers that this run reads, in that order.

    Attributes:
        has_new: Whether a call has failed in this run that was no copy.

    """

    def __init__(self, event: ClaimedEvent, read: Sequence[str]) -> None:
        self._answers, self._read, self._row_count = list(event.answers or ()), read, 0
        self._saved: dict[str, list[Entry]] = {}
        while row := (event.steps or {}).get(f"{PREFIX}{self._row_count + 1}"):
            self._saved.update(row)
            self._row_count += 1
        self._entries = {name: list(entries) for name, entries in self._saved.items()}
        self._changed: dict[str, None] = {}
        self._raised: dict[str, list[_Failure]] = {}
        self._unfollowed: dict[int, Entry] = {}
        self._latest: tuple[Entry, list[Call]] | None = None  # The last call's, if it is new.
        self._cancellation: BaseException | None = None  # No call has followed it.
        self._called: set[str] = set()
        self._entry_count = sum(map(len, self._entries.values()))
        orders = (entry.get("order", 0) for entries in self._saved.values() for entry in entries)
        self._orders = count(max(orders, default=0) + 1)
        self._copies: list[_Failure] = []  # The incomplete ones.
        self.has_new = self._has_failed = False
        is_after_redrive = event.redriven and event.attempts <= 1  # A crash uses an attempt.
        for name, entries in self._saved.items() if is_after_redrive else ():
            if entries and "on_redrive" in entries[0]:
                self._set(name, entries[0]["on_redrive"])

    def note_call(self, name: str, enclosing: list[Call]) -> None:
        """Note a call of a step or a question, with which the handler goes on after its failures."""
        self._called.add(name)
        self._cancellation = None
        if self._latest is not None:
            (entry, around), self._latest = self._latest, None
            # A replay can skip the inside of any other step.
            others = [step.name for step in enclosing if step not in around]
            entry["next"] = others[-1] if others else name
        self._unfollowed.clear()

    def find(self, call: Call) -> Entry:
        """Return the entry of a call from an earlier run, or an empty one."""
        entries, number = self._entries.get(call.name, ()), len(self._raised.get(call.name, ()))
        entry = entries[number] if number < len(entries) else {}
        return entry if entry.get("step", _get_parent(call)) == _get_parent(call) else {}

    def record(self, call: Call, error: BaseException, after: list[str]) -> None:
        """Note that a call did not return, `after` the run had reached these questions."""
        raised, entry = self._raised.setdefault(call.name, []), self.find(call)
        self._latest = None
        if not is_failure(entry):
            unused_retry = {} if call.has_started else entry
            entry = {**self._describe(call, error), **unused_retry, "step": _get_parent(call)}
            entry |= {"answers": len(self._answers), "after": after, "order": next(self._orders)}
            self._set(call.name, [*self._entries.get(call.name, [])[: len(raised)], entry])
            self._unfollowed[id(entry)], self._latest = entry, (entry, call.enclosing)
            self.has_new = True
        raised.append(failure := _Failure(call.name, error, entry, len(self._read)))
        self._cancellation = error if is_cancellation(error) else None
        if self._has_strayed(failure):
            self._copies.append(failure)

    def find_strayed(self) -> tuple[str, str] | None:
        """Return a step with an incomplete copy, and the step that has not followed it again."""
        self._copies = [f for f in self._copies if self._has_strayed(f) and f.name in self._raised]
        return next(((failure.name, failure.entry["next"]) for failure in self._copies), None)

    def keep(self, names: Iterable[str]) -> None:
        """Let no other error repeat the failed calls of these steps, because a result rests on them."""
        self._latest = None
        for name in names:
            for failure in self._raised.get(name, ()):
                failure.is_final = True

    def ask_for_retry(
        self, causes: Sequence[object], names: Collection[str] | None, *, may_be_own: bool
    ) -> None:
        """Forget the failures that the next call of a handler, or of a step's function, repeats.

        Args:
            causes: The error or the outcome that has ended the function, and its causes.
            names: The steps that the function has called, or None for the handler.
            may_be_own: Whether an error that is no step's repeats all since the last question.

        """
        self._has_failed |= names is None
        names = list(self._raised if names is None else names)
        raised = [failure for name in names for failure in self._raised.pop(name, ())]
        if any(type(cause) is LackingAttributeError for cause in causes):
            return  # The handler has not asked for this retry.
        ids = set(map(id, causes))
        if any(type(cause).__name__ in _TIMEOUTS for cause in causes):
            ids.add(id(self._cancellation))
        retried = [failure for failure in raised if id(failure.error) in ids]
        if strayed := [failure.name for failure in raised if self._has_strayed(failure)]:
            log.warning(_STRAYED, strayed[0])
        if may_be_own and _is_own(causes, retried):
            retried += [f for f in raised if not (f.is_final or self._list_later_questions(f))]
        by_name: dict[str, _Failure] = {}
        for failure in retried:
            if failure.name not in strayed:
                by_name.setdefault(failure.name, failure)
        self._forget(by_name, raised)

    def defer_until_redrive(self) -> None:
        """Let a rejection's retry begin with a redrive. After a crash, the handler must reject again."""
        for name in self._changed:
            saved, entries = self._saved.get(name, []), self._entries[name]
            if entries[: len(saved)] != saved:
                self._entries[name] = [saved[0] | {"on_redrive": entries}, *saved[1:]]

    def find_steps(self, causes: Sequence[object]) -> set[str]:
        """Return the steps that have raised these errors."""
        ids = set(map(id, causes))
        return {f.name for raised in self._raised.values() for f in raised if id(f.error) in ids}

    def is_unsaved(self, before: str | None = None) -> bool:
        """Return whether there are changes, or such as must be saved `before` a step starts.

        Steps that only fail again save nothing, so that a long outage does not fill the log.
        """
        is_first = before not in self._entries or not self._changed.keys() <= self._saved.keys()
        return bool(self._changed) and is_first

    def take_row(self, *, has_ended: bool = False) -> Step | None:
        """Return the row that saves the changes, or None.

        Unless the run `has_ended` to continue later, it omits the failures that nothing has followed.
        But a cancellation can arrive after the call that follows it.
        """

        def is_omitted(entry: Entry) -> bool:
            is_due = has_ended or ("cancelled" in entry and not self._has_failed)
            return id(entry) in self._unfollowed and not is_due

        due = {name: _drop_from(self._entries[name], is_omitted) for name in self._changed}
        if all(entries == self._saved.get(name, []) for name, entries in due.items()):
            return None
        row = {name: entries for name, entries in due.items() if entries != self._saved.get(name)}
        self._changed = {name: None for name in due if due[name] != self._entries[name]}
        self._saved.update(row)
        self._row_count += 1
        return Step(name=f"{PREFIX}{self._row_count}", result=row)

    def _describe(self, call: Call, error: BaseException) -> Entry:
        if is_cancellation(error):
            return {"cancelled": True, "by": call.cancelled_by}
        self._entry_count += 1
        is_long = self._entry_count <= _MAX_LONG_ENTRIES
        return describe_error(error, _MAX_LENGTH if is_long else _SHORT_LENGTH)

    def _has_strayed(self, failure: _Failure) -> bool:
        """Return whether the handler has not gone on after a copy as it did after the original.

        It may test something that the copy lacks. That is no request for a retry. If a question has
        followed, the rules for unread answers apply instead.
        """
        following = failure.entry.get("next")
        is_skipped = following is not None and following not in self._called
        return is_skipped and following not in self._answers and is_partial(failure.error)

    def _list_later_questions(self, failure: _Failure) -> list[str]:
        later = self._answers[failure.entry.get("answers", 0) :]
        return [name for name in later if name not in failure.entry.get("after", ())]

    def _forget(self, retried: Mapping[str, _Failure], raised: list[_Failure]) -> None:
        """Drop each name's entries from a failure onward, and its earlier ones since a question."""
        kept: dict[str, list[Entry]] = {name: [] for name in retried}
        for failure in raised:
            if (entries := kept.get(failure.name)) is None:
                continue
            if failure is not retried[failure.name]:
                entries += [failure.entry] if self._list_later_questions(failure) else []
                continue
            awaited = set(failure.entry.get("retry", ()))
            # The third rule: the retry must not bypass a later acceptance, such as of a refund.
            awaited |= set(self._list_later_questions(failure)) - {*self._read[: failure.position]}
            self._set(failure.name, entries + _mark_retry(awaited))
            del kept[failure.name]
        for name, entries in self._entries.items() if retried else ():
            left = _drop_from(entries, lambda entry: entry.get("by") in retried)
            if name not in self._raised and left != entries:
                self._set(name, left)

    def _set(self, name: str, entries: list[Entry]) -> None:
        self._entries[name], self._changed[name] = entries, None


def is_failure(entry: Entry) -> bool:
    """Return whether an entry makes its call fail again."""
    return "message" in entry or "cancelled" in entry


def is_cancellation(error: BaseException) -> bool:
    """Return whether an exception is that of a cancelled task, or of Ctrl-C."""
    is_from_trio = type(error).__module__.startswith("trio") and not isinstance(error, Exception)
    return is_from_trio or isinstance(error, CancelledError | KeyboardInterrupt | GeneratorExit)


def _is_own(causes: Sequence[object], uncaught: list[_Failure]) -> bool:
    """Return whether a function has ended by its own choice, and not by a step or a question."""
    if any(isinstance(cause, AskFailed) and cause.name for cause in causes):
        return False
    if isinstance(ending := causes[0], Release | Outage | Reject):
        return all(failure.error is not ending for failure in uncaught)
    return not uncaught


def _drop_from(entries: list[Entry], is_dropped: Callable[[Entry], bool]) -> list[Entry]:
    """Return the entries before the first one that is dropped. Its call still has to wait."""
    for index, entry in enumerate(entries):
        if is_dropped(entry):
            return entries[:index] + _mark_retry(entry.get("retry", ()))
    return list(entries)


def _mark_retry(awaited: Collection[str]) -> list[Entry]:
    return [{"retry": sorted(awaited)}] if awaited else []


def _get_parent(call: Call) -> str | None:
    return call.enclosing[0].name if call.enclosing else None
