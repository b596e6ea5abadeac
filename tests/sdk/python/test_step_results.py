"""A step returns what its type says, and never changes a model's values."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from typing import Any
from unittest.mock import Mock

import pytest
from pydantic import BaseModel, ConfigDict, Field, Json, PrivateAttr, SecretStr, computed_field, v1
from pydantic.alias_generators import to_camel

from restante_agent import Reject
from restante_agent.testing import get_saved_steps, make_delivery

pytestmark = pytest.mark.quick


class Invoice(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel)
    total_cents: int = 0


class Mail(BaseModel):
    sender: str = Field(alias="from")
    invoices: list[Invoice] = []


class Renamed(BaseModel):
    total: int = Field(0, serialization_alias="sum")


class Computed(BaseModel):
    model_config = ConfigDict(extra="forbid")
    text: Json[list[int]]

    @computed_field
    def length(self) -> int:
        return len(self.text)


class OldInvoice(v1.BaseModel):
    total: int = v1.Field(0, alias="sum")


class Secret(BaseModel):
    token: SecretStr


class Hidden(BaseModel):
    note: str = Field("", exclude=True)


class Loose(BaseModel):
    value: Any


@dataclass
class Draft:
    due: date
    words: tuple[str, ...]


MAIL = Mail(**{"from": "ann", "invoices": [Invoice(totalCents=1250)]})
MODELS = [Invoice(totalCents=1250), MAIL, Renamed(total=3), Computed(text="[1]")]


@pytest.mark.parametrize("model", MODELS)
def test_model_can_be_rebuilt_from_its_result(model):
    (plain,) = make_delivery().step("a", lambda: [model])
    assert type(model).model_validate(plain) == model


def test_model_of_pydantic_1_can_be_rebuilt():
    assert OldInvoice.parse_obj(make_delivery().step("a", lambda: OldInvoice(sum=3))).total == 3


def test_model_that_reads_its_field_names_keeps_them():
    class Order(Invoice):
        model_config = ConfigDict(populate_by_name=True)
        _request_id: str = PrivateAttr("")

    order = Order(total_cents=5)
    order._request_id = "req_1"
    assert make_delivery().step("a", lambda: order) == {"total_cents": 5}


@pytest.mark.parametrize("is_typed", [False, True])
@pytest.mark.parametrize(
    "model", [Secret(token="private"), Hidden(note="private"), Loose(value=date(2031, 5, 1))]
)
def test_model_that_would_change_is_refused(model, is_typed):
    with pytest.raises(Reject, match=f"'a' .* {type(model).__name__} ") as raised:
        make_delivery().step("a", lambda: model, result_type=type(model) if is_typed else None)
    assert "private" not in raised.value.reason


@pytest.mark.parametrize(
    ("result_type", "result", "expected"),
    [
        *((type(model), model, model) for model in MODELS),
        (Invoice, {"totalCents": "7"}, Invoice(totalCents=7)),
        (list[Mail], (MAIL,), [MAIL]),
        (Draft, Draft(date(2031, 5, 1), ("a",)), Draft(date(2031, 5, 1), ("a",))),
        (dict[int, Decimal], {1: Decimal("0.10")}, {1: Decimal("0.10")}),
        (set[str], {"a"}, {"a"}),
        (int | None, None, None),
        (dict[str, Any], {"day": date(2031, 5, 1)}, {"day": "2031-05-01"}),
    ],
)
def test_every_run_gets_the_result_type(result_type, result, expected):
    function, first = Mock(return_value=result), make_delivery()
    assert first.step("a", function, result_type=result_type) == expected
    later = make_delivery(steps=get_saved_steps(first))
    assert later.step("a", function, result_type=result_type) == expected
    assert function.call_count == 1


def test_result_that_does_not_fit_is_an_ordinary_failure():
    delivery, function = make_delivery(), Mock(side_effect=["private", {"totalCents": 1}])
    with pytest.raises(ValueError, match=r"^The result of the step 'a' is not a valid Invoice\.$"):
        delivery.step("a", function, result_type=Invoice)
    assert get_saved_steps(delivery) == {}
    assert delivery.step("a", function, result_type=Invoice).total_cents == 1


def test_saved_result_that_no_longer_fits_rejects_the_event():
    with pytest.raises(Reject, match=r"saved result of the step 'a' .* Mail") as raised:
        make_delivery(steps={"a": "private"}).step("a", int, result_type=Mail)
    assert "private" not in raised.value.reason


def test_unusable_type_is_refused_before_the_function_runs():
    with pytest.raises(TypeError, match="result_type Mock"):
        make_delivery().step("a", Mock(side_effect=AssertionError), result_type=Mock)
