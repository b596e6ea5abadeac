"""Test the template macros that render form controls."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.blueprints.console.support.html import Element, parse
from tests.support.world import World

Render = Callable[..., Element]

MARKUP = '"></textarea><script>'
FIELDS = {
    "input": "forms.input_field('city', label, value, invalid=invalid, title=value)",
    "textarea": "forms.textarea_field('city', label, value, invalid=invalid, title=value)",
    "select": "forms.select_field('city', label, [value], invalid=invalid, title=value)",
}


@pytest.fixture
def render(world: World) -> Render:
    """A function that renders a macro call, with an optional call block, and parses the result."""

    def render_call(call: str, block: str = "", **context: object) -> Element:
        source = "{% import 'console/macros/forms.html' as forms with context %}"
        source += f"{{% call {call} %}}{block}{{% endcall %}}" if block else f"{{{{ {call} }}}}"
        template = world.app.jinja_env.from_string(source)
        with world.app.test_request_context():
            return parse(template.render({"label": "City", "value": "Porto", **context}))

    return render_call


@pytest.mark.parametrize("tag", FIELDS)
def test_field_has_label_help_and_error(render: Render, tag: str) -> None:
    page = render(FIELDS[tag], "Use the <b>local</b> name.", errors={"city": "must be shorter"})
    control = page.one(tag, name="city").attributes
    assert page.one("label").attributes == {"for": control["id"]}
    assert page.one("b").text == "local"
    assert control["aria-invalid"] == "true"
    assert "must be shorter" in page.one("p", id=control["aria-describedby"]).text


@pytest.mark.parametrize("tag", FIELDS)
def test_invalid_field_refers_to_the_alert_of_the_page(render: Render, tag: str) -> None:
    page = render(FIELDS[tag], invalid=True, errors={"city": "must be shorter"})
    assert page.one(tag).attributes["aria-describedby"] == "error"
    assert page.all("p") == []


@pytest.mark.parametrize("tag", FIELDS)
def test_label_value_and_attributes_are_escaped(render: Render, tag: str) -> None:
    page = render(FIELDS[tag], label=MARKUP, value=MARKUP)
    assert page.one("label").text == page.one(tag).attributes["title"] == MARKUP
    assert page.all("script") == []


def test_keyword_arguments_become_attributes(render: Render) -> None:
    page = render("forms.textarea_field('a', none, required=true, autofocus=false, hx_swap='none')")
    expected = {"id": "a", "name": "a", "required": "", "hx-swap": "none"}
    assert page.one("textarea").attributes == expected


@pytest.mark.parametrize("value", ["\nindented", "\r\nindented"])
def test_textarea_keeps_a_leading_line_break(render: Render, value: str) -> None:
    assert render(FIELDS["textarea"], value=value).one("textarea").raw == f"\n{value}"


def test_select_takes_strings_and_pairs(render: Render) -> None:
    page = render("forms.select_field('to', 'To', ['eu', ('*', 'All')], '*', blank='Choose')")
    assert [(option.text, option.attributes) for option in page.all("option")] == [
        ("Choose", {"value": ""}),
        ("eu", {"value": "eu"}),
        ("All", {"value": "*", "selected": ""}),
    ]


@pytest.mark.parametrize("macro", ["checkbox", "choice"])
def test_box_is_checked_only_on_request(render: Render, macro: str) -> None:
    call = f"forms.{macro}('force', value='yes', checked=checked)"
    assert "checked" in render(call, "Force", checked=True).one("input").attributes
    assert "checked" not in render(call, "Force", checked=False).one("input").attributes


def test_shortened_value_is_still_too_long_to_save(render: Render) -> None:
    page = render("forms.input_field('city', label, value, maxlength=3)")
    assert page.one("input").attributes["value"] == "Port"
