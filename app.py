"""Build the Flask application from its blueprints, extensions and middleware."""

from __future__ import annotations

from time import perf_counter

from flask import Flask, Response, request

from blueprints import console, mcp, oauth
from blueprints.a2a import card as a2a_card
from blueprints.a2a import endpoint as a2a
from blueprints.admin import admin
from blueprints.agents import EventConverter, KeyConverter, agents
from blueprints.api_common import middleware, problems
from blueprints.api_common.admission import install_admission
from blueprints.api_common.auth import is_public
from blueprints.api_common.body_limits import SMALL_BODY_BYTES
from blueprints.api_common.call import LATENCY_START_KEY, REQUEST_ID_HEADER, request_id
from blueprints.producers import coordination, publish, sources
from blueprints.public import health, home, manual, openapi, reference
from blueprints.public import problems as problem_pages
from blueprints.public.static_files import serve_static
from restante import __version__
from restante_server import extensions, migrate
from restante_server.app_root import APP_ROOT, MIGRATIONS
from restante_server.app_startup import load_app_settings
from restante_server.config import Settings
from restante_server.demo.ports import DemoPorts
from restante_server.error_reports import hide_locals, hide_locals_in_logs, remove_locals
from restante_server.release import TemplateLoader
from restante_server.serving.forwarded import ForwardedMiddleware
from restante_server.templating import StripIndentation

BLUEPRINTS = (
    agents,
    publish.blueprint,
    sources.blueprint,
    coordination,
    admin,
    mcp.blueprint,
    a2a.blueprint,
    a2a_card.blueprint,
    health.blueprint,
    openapi.blueprint,
    home.blueprint,
    reference.blueprint,
    manual.blueprint,
    problem_pages.blueprint,
)


class Application(Flask):
    def handle_exception(self, e: Exception) -> Response:
        """Handle an error that no error handler has caught. Flask sends it to error trackers."""
        remove_locals(e)
        return super().handle_exception(e)


@hide_locals
def create_app(
    settings: Settings | None = None,
    *,
    local_demo: DemoPorts | None = None,
    with_migrate: bool = True,
) -> Flask:
    """Create the application. Without `settings`, load them from the environment.

    The caller has checked a secret key that it passes. Any other key is found and checked here.

    With `local_demo`, browsers on this machine skip re-authentication, and callbacks may use its
    ports. It is not a setting, so that no environment variable can turn it on. `with_migrate` adds
    Flask-Migrate, which `restante serve` leaves out to start sooner.
    """
    hide_locals_in_logs()
    is_checked = settings is not None and bool(settings.secret_keys)
    if settings is None or not is_checked:
        settings = load_app_settings(settings)
    app = Application("restante", root_path=str(APP_ROOT), static_folder=None)
    app.jinja_loader = TemplateLoader()
    # Ignore FLASK_DEBUG, because a production server must never expose the debugger.
    app.debug = False
    app.config["LOCAL_DEMO"] = local_demo is not None
    # This applies to routes that do not declare their own limit.
    app.config["MAX_CONTENT_LENGTH"] = SMALL_BODY_BYTES
    app.config["PROVIDE_AUTOMATIC_OPTIONS"] = False
    # Each resource has exactly one path, so do not redirect paths with repeated slashes.
    app.url_map.merge_slashes = False
    app.url_map.converters["event"] = EventConverter
    app.url_map.converters["key"] = KeyConverter
    # Show the fields of JSON examples in the same order as the API returns them.
    app.jinja_env.policies["json.dumps_kwargs"] = {"sort_keys": False, "ensure_ascii": False}
    app.jinja_env.add_extension(StripIndentation)
    state = extensions.install(app, settings, local_demo, is_checked=is_checked)
    if with_migrate:
        migrate.init_app(app, extensions.db, MIGRATIONS)
    install_admission(app, is_public)
    problems.install(app)
    for blueprint in BLUEPRINTS:
        app.register_blueprint(blueprint)
    oauth.install(app)
    console.install(app)
    middleware.install_cors(app)
    app.after_request(add_response_headers)
    middleware.install_tracing(app, state.tracer_provider)
    if settings.log_requests == "on":
        middleware.install_request_log(app)
    app.add_url_rule("/static/<path:filename>", "static", serve_static)
    if hops := settings.trusted_proxies:
        app.wsgi_app = ForwardedMiddleware(app.wsgi_app, hops, settings.forwarded_header)  # type: ignore[method-assign]  # This is how Flask installs WSGI middleware.
    return app


def add_response_headers(response: Response) -> Response:
    """Add the standard headers to a response, and record the request's duration."""
    # `add` is faster than `set`, which scans the existing headers. No other code sets these.
    add = response.headers.add
    add(REQUEST_ID_HEADER, request_id(request))
    add("Restante-Version", __version__)
    add("X-Content-Type-Options", "nosniff")
    started_at = request.environ.get(LATENCY_START_KEY)
    if started_at is not None:
        rule = request.url_rule
        route = "" if rule is None else rule.rule
        seconds = perf_counter() - started_at
        extensions.app_state().metrics.record_request(
            request.method, route, response.status_code, seconds
        )
    return response
