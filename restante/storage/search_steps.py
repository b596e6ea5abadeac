"""Search a long list in short steps, when no index covers its filter.

One step examines the next `SCAN_LIMIT` rows. The caller asks for further steps until the page is
full or the list ends. A signed token carries the matches and the position from step to step, so
the server stores nothing.

A live page polls with the same token. A poll checks the known matches again, and examines only the
first step of the list. If more rows than that have arrived, further steps cover the rest of them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Any, Generic, NamedTuple, TypeVar

from sqlalchemy import ColumnElement
from sqlalchemy.orm import Session

from restante.models.types import AnySelect
from restante.storage import pagination
from restante.storage.keyset import is_after, is_up_to

T = TypeVar("T")
U = TypeVar("U")

SCAN_LIMIT = 5_000
"""The number of rows that one step examines."""


class Position(NamedTuple):
    """A row's place in a list. `extra` is a third column, if the list is sorted by one."""

    at: datetime
    id: bytes
    extra: int | str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Scan:
    """A list, and the filter to apply to it.

    Attributes:
        list_key: Identifies the list, its filters and its reader in tokens.
        rows: Selects the `Position` of each row, with only the equalities that its index covers.
        rows_by_id: Selects the same, and lets the database look up rows by their IDs.
        lower: The filter's lower limit on the first sort column, such as `since`.
        upper: Its upper limit. A step's own limits replace these two, because SQLite seeks only one
            limit on each side, and might choose the wider one.
        conditions: The rest of the filter.
        order: The names of the fields of `Position` by which the index is sorted.
        is_short: The caller knows that one step covers all rows.
        others: Matches that the caller has found in another table. The steps merge them in.
    """

    list_key: tuple[str, ...]
    rows: AnySelect
    rows_by_id: AnySelect
    lower: ColumnElement[bool] | None = None
    upper: ColumnElement[bool] | None = None
    conditions: Sequence[ColumnElement[bool]] = ()
    order: tuple[str, ...] = ("at", "id")
    descending: bool = True
    is_short: bool = False
    others: Sequence[Position] = ()

    def select_after(self, after: Position | None, last: Position | None = None) -> AnySelect:
        """Select the rows that follow `after` up to `last`, in order and without the `conditions`."""
        columns, descending = self._get_sort_key(self.rows.selected_columns), self.descending
        start, end = (self.upper, self.lower) if descending else (self.lower, self.upper)
        if after is not None:
            start = is_after(columns, self._get_sort_key(after), descending=descending)
        if last is not None:
            end = is_up_to(columns, self._get_sort_key(last), descending=descending)
        order = [column.desc() if descending else column for column in columns]
        query = self.rows.where(*(limit for limit in (start, end) if limit is not None))
        return query.order_by(None).order_by(*order)

    def limit_to_step(
        self, session: Session, after: Position | None
    ) -> tuple[AnySelect, Position | None]:
        """Return the query for one step's rows, and its last row, or None if no row follows."""
        query = self.select_after(after)
        edge = session.execute(query.offset(SCAN_LIMIT - 1).limit(2)).all()
        if len(edge) < 2:
            return query, None
        last = Position(*edge[0])
        return self.select_after(after, last), last

    def select_by_ids(self, ids: Iterable[bytes]) -> AnySelect:
        """Select the rows with these IDs, without the `conditions`."""
        limits = [limit for limit in (self.lower, self.upper) if limit is not None]
        return self.rows_by_id.where(self.rows_by_id.selected_columns[1].in_(list(ids)), *limits)

    def precedes(self, one: Position, other: Position) -> bool:
        """Return whether `one` comes before `other` in the list."""
        first, second = self._rank(one), self._rank(other)
        return first > second if self.descending else first < second

    def sort(self, positions: Iterable[Position]) -> list[Position]:
        """Return the distinct positions in the order of the list."""
        return sorted(set(positions), key=self._rank, reverse=self.descending)

    def list_others(self, after: Position | None, last: Position | None) -> list[Position]:
        """Return the `others` that follow `after` up to `last`."""
        return [
            position
            for position in self.others
            if (after is None or self.precedes(after, position))
            and (last is None or not self.precedes(last, position))
        ]

    def _rank(self, position: Position) -> list[Any]:
        return [*self._get_sort_key(position), position.id]  # The `others` can share a sort key.

    def _get_sort_key(self, values: Iterable[Any]) -> list[Any]:
        by_name = dict(zip(Position._fields, values, strict=False))
        return [by_name[name] for name in self.order]


class Step(NamedTuple):
    """The result of one step.

    Attributes:
        resume_after: Where the next step starts, or None if there are no more rows.
        reached_limit: The step ended because it had examined as many rows as it may.
    """

    matches: list[Position]
    resume_after: Position | None = None
    reached_limit: bool = False


class Resume(NamedTuple):
    """The token of a search to go on with. A poll goes back to the start of the page."""

    token: str
    is_poll: bool = False


class Progress(NamedTuple):
    """How far a search has got.

    Attributes:
        token: Resumes the search. It is None if the first step was enough.
        searched: The number of rows that were examined.
        searched_to: The time that the search has reached, or None if it needs no further step.
    """

    token: str | None = None
    searched: int = 0
    searched_to: datetime | None = None


@dataclass(frozen=True, slots=True)
class SearchPage(Generic[T]):
    """The matches that a search has found so far, and the token of the page that follows them."""

    items: list[T]
    next_token: str | None = None
    progress: Progress = field(default_factory=Progress)

    def load(self, load_items: Callable[[list[T]], list[U]]) -> SearchPage[U]:
        """Return the same page with the items that `load_items` returns for the current ones."""
        items = load_items(self.items) if self.items else []
        return SearchPage(items, self.next_token, self.progress)


@dataclass(frozen=True, slots=True, kw_only=True)
class _State:
    """What a search knows between two steps.

    Attributes:
        first: The first row of the page's part of the list, when the search last began there.
        position: The last row that was examined, or None at the end of the list.
        covered: The first and last row that were examined before a poll, until the search gets
            there again. Its last row is None at the end of the list.
    """

    matches: list[Position] = field(default_factory=list)
    first: Position | None = None
    position: Position | None = None
    covered: tuple[Position, Position | None] | None = None
    searched: int = 0


def read_step(session: Session, scan: Scan, *, after: Position | None, limit: int) -> Step:
    """Return up to `limit` matches among the rows of the step that follows `after`."""
    if scan.conditions and not scan.is_short:
        query, last = scan.limit_to_step(session, after)
    else:
        query, last = scan.select_after(after), None
    rows = session.execute(query.where(*scan.conditions).limit(limit + 1))
    matches = [Position(*row) for row in rows]
    if others := scan.list_others(after, last):
        matches = scan.sort([*matches, *others])
    if len(matches) > limit:
        return Step(matches[:limit], matches[limit - 1])
    return Step(matches, last, reached_limit=last is not None)


def search_page(
    session: Session, scan: Scan, *, limit: int, token: str | None, resume: Resume | None
) -> SearchPage[Position]:
    """Take one step of the search for a page, and return all matches that are known by then.

    Args:
        session: The open transaction.
        scan: The list and its filter.
        limit: The page size.
        token: The previous page's `next_token`, or None for the first page.
        resume: The search for this page that has already begun, if any.

    Raises:
        PageTokenInvalid: A token was not issued for this list and page.
    """
    state_key = (*scan.list_key, "progress", token or "")
    start = decode_position(session, scan.list_key, token)
    if resume is None:
        state = _begin(session, scan, start, _State(), limit)
    else:
        state = _load_state(session, scan, pagination.decode(session, state_key, resume.token))
        if resume.is_poll:
            state = _begin(session, scan, start, state, limit)
        elif _find_unfinished_position(scan, state, limit):
            step = read_step(session, scan, after=state.position, limit=limit)
            state = _add_step(scan, state, step, limit)
    progress = Progress()
    if state.first is not None:
        unfinished = _find_unfinished_position(scan, state, limit)
        ids = [match.id for match in state.matches]
        positions = (state.first, state.position, *(state.covered or (None, None)))
        values = [ids, state.searched, *map(serialize_position, positions)]
        progress = Progress(
            pagination.encode(session, state_key, values),
            state.searched,
            unfinished.at if unfinished else None,
        )
    next_token = encode_position(session, scan.list_key, state.position)
    return SearchPage(state.matches, next_token, progress)


def _begin(
    session: Session, scan: Scan, start: Position | None, known: _State, limit: int
) -> _State:
    """Take a page's first step, and keep what an earlier search knows about the rows behind it."""
    first = None
    if scan.conditions and not scan.is_short:
        # This comes before the step, so that a row that arrives in between is not taken as examined.
        first = session.execute(scan.select_after(start).limit(1)).first()
    step = read_step(session, scan, after=start, limit=limit)
    if first is None or not step.reached_limit:
        return _State(matches=step.matches, position=step.resume_after)
    covered = known.covered or ((known.first, known.position) if known.first else None)
    return _add_step(scan, replace(known, first=Position(*first), covered=covered), step, limit)


def _add_step(scan: Scan, state: _State, step: Step, limit: int) -> _State:
    matches = scan.sort([*state.matches, *step.matches])
    position, covered = step.resume_after, state.covered
    searched = state.searched + (0 if covered else SCAN_LIMIT)
    if position is None or not step.reached_limit:
        covered = None
    elif covered and not scan.precedes(position, covered[0]):
        if covered[1] is None or scan.precedes(position, covered[1]):
            position = covered[1]
        covered = None
    if len(matches) > limit:
        # The other matches belong to the next page, so their rows no longer count as examined.
        matches, last = matches[:limit], matches[limit - 1]
        if position is None or not scan.precedes(position, last):
            position, covered = last, None
        elif covered:
            covered = None if scan.precedes(last, covered[0]) else (covered[0], last)
    return replace(state, matches=matches, position=position, covered=covered, searched=searched)


def _find_unfinished_position(scan: Scan, state: _State, limit: int) -> Position | None:
    """Return where the next step starts, or None if the page is full or the list has ended."""
    position, matches = state.position, state.matches
    if position and (len(matches) < limit or scan.precedes(position, matches[-1])):
        return position
    return None


def _load_state(session: Session, scan: Scan, values: Any) -> _State:
    """Return the state in a token, without the rows that no longer match."""
    ids, searched, *positions = values
    first, position, covered_from, covered_to = map(parse_position, positions)
    matches = []
    if ids:
        rows = session.execute(scan.select_by_ids(map(bytes.fromhex, ids)).where(*scan.conditions))
        others = [position for position in scan.others if position.id.hex() in ids]
        matches = scan.sort([*(Position(*row) for row in rows), *others])
    covered = (covered_from, covered_to) if covered_from else None
    return _State(
        matches=matches, first=first, position=position, covered=covered, searched=searched
    )


def encode_position(
    session: Session, list_key: tuple[str, ...], position: Position | None
) -> str | None:
    """Return the token of the page that follows `position`, or None if `position` is None."""
    return None if position is None else pagination.encode(session, list_key, list(position))


def decode_position(
    session: Session, list_key: tuple[str, ...], token: str | None
) -> Position | None:
    """Return the position in a page token, or raise PageTokenInvalid."""
    return parse_position(pagination.decode(session, list_key, token))


def serialize_position(position: Position | None) -> list[Any] | None:
    """Return a position in the form that a token can hold."""
    return None if position is None else list(position)


def parse_position(values: Sequence[Any] | None) -> Position | None:
    """Return the position that a decoded token holds, or None if `values` is None."""
    if values is None:
        return None
    at, id_, extra = values
    return Position(datetime.fromisoformat(at), bytes.fromhex(id_), extra)
