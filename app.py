"""The web application: what it is made of, and nothing else."""

from __future__ import annotations

import re
from time import perf_counter

from flask import Flask, Response, request, send_from_directory
from jinja2.ext import Extension
from werkzeug.middleware.proxy_fix import ProxyFix

from blueprints import console, oauth
from blueprints.admin import admin
from blueprints.agents import EventConverter, KeyConverter, agents
from blueprints.api import middleware, problems
from blueprints.api.auth import public, states
from blueprints.api.body_limits import SMALL_BODY_BYTES
from blueprints.api.call import HEADER, request_id
from blueprints.api.endpoint import BEGAN
from blueprints.producers import a2a, coordination, publish
from blueprints.public import health, home, manual, openapi, reference
from blueprints.public import problems as problem_pages
from blueprints.public.problems import guarded
from restante import __version__
from restante_server import extensions
from restante_server.app_root import APP_ROOT
from restante_server.config import Settings, load_settings

BLUEPRINTS = (
    agents,
    publish.blueprint,
    a2a.blueprint,
    coordination,
    admin,
    health.blueprint,
    openapi.blueprint,
    home.blueprint,
    reference.blueprint,
    manual.blueprint,
    problem_pages.blueprint,
)


class StripIndentation(Extension):
    """Remove indentation from template source, which would add up to 20 KB to a page.

    Line breaks stay, and so does the content of `pre` and `textarea` elements.
    """

    _INDENTATION = re.compile(r"(<(pre|textarea)\b.*?</\2>)|^ +", re.DOTALL | re.MULTILINE)

    def preprocess(self, source: str, name: str | None, filename: str | None = None) -> str:
        """Return the source without leading spaces. Jinja calls this once per template."""
        return self._INDENTATION.sub(r"\1", source)


def create_app(settings: Settings | None = None) -> Flask:
    """The application on these settings, or on those of the environment."""
    settings = settings or load_settings()
    app = Flask("restante", root_path=str(APP_ROOT), static_folder=None)
    # whatever FLASK_DEBUG says: this is the production server, and it shows nobody its insides
    app.debug = False
    # for a route that declares no limit of its own
    app.config["MAX_CONTENT_LENGTH"] = SMALL_BODY_BYTES
    app.config["PROVIDE_AUTOMATIC_OPTIONS"] = False
    # an address has one spelling: nothing redirects to another
    app.url_map.merge_slashes = False
    app.url_map.converters["event"] = EventConverter
    app.url_map.converters["key"] = KeyConverter
    # examples are shown in the order in which they are answered
    app.jinja_env.policies["json.dumps_kwargs"] = {"sort_keys": False, "ensure_ascii": False}
    app.jinja_env.add_extension(StripIndentation)
    house = extensions.install(app, settings)
    problems.install(app)
    problems.install__unread(app)
    for blueprint in BLUEPRINTS:
        app.register_blueprint(blueprint)
    oauth.install(app)
    console.install(app)
    middleware.install(app)
    app.after_request(_sign)
    middleware.install__tracing(app, house.spans)
    if settings.log_requests == "on":
        middleware.install__request_lines(app)
    app.add_url_rule("/static/<path:filename>", "static", _static)
    if hops := settings.trusted_proxies:
        app.wsgi_app = ProxyFix(app.wsgi_app, x_for=hops, x_proto=hops, x_host=hops)  # type: ignore[method-assign]  # WSGI's own way
    return app


@states(public("style sheets of public pages"))
def _static(filename: str) -> Response:
    return guarded(send_from_directory(APP_ROOT / "static", filename, max_age=300))


def _sign(answer: Response) -> Response:
    asked = request._get_current_object()  # type: ignore[attr-defined] # noqa: SLF001 - Flask's own way
    # added, not set: nobody else gives these, and setting looks through all that are there
    add = answer.headers.add
    add(HEADER, request_id(asked))
    add("Restante-Version", __version__)
    add("X-Content-Type-Options", "nosniff")
    began = asked.environ.get(BEGAN)
    if began is not None:
        rule = asked.url_rule
        route = "" if rule is None else rule.rule
        seconds = perf_counter() - began
        extensions.house().metrics.request(asked.method, route, answer.status_code, seconds)
    return answer
