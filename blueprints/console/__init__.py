"""The web console for members.

Pages use a session cookie instead of an access token, and every form works without JavaScript.
The `blueprint` of every module in this package is registered below.
Endpoints are named `console.<blueprint>.<view>`, for example `console.inboxes.show`.
"""

from __future__ import annotations

from importlib import import_module

from flask import Blueprint, Flask
from werkzeug.utils import find_modules

from blueprints.console.callbacks import callback_health
from blueprints.console.callbacks.callback_status import callback_status_label
from blueprints.console.common import errors, filter_bar, filters, layout, responses, return_link
from blueprints.console.common.cookies import FlashSessionInterface
from blueprints.console.common.drafts import list_typed_text
from blueprints.console.common.event_selection import FILTER_LABELS
from blueprints.console.common.json_viewer import read_json, read_json_string, view_json
from blueprints.console.common.markdown import render_markdown
from blueprints.console.common.shown import encode_shown
from blueprints.console.common.submissions import get_form_key
from blueprints.console.tenant import audit
from restante.inbox.events.error_text import summarize_error
from restante.models.accounts import DEFAULT_KEEP_PAYLOAD_DAYS
from restante.reporting.inboxes.reasons import REASON_TEXTS
from restante.sources.providers import PROVIDERS
from restante_server.extensions import app_state

__all__ = ["install"]

blueprint = Blueprint("console", __name__)
blueprint.context_processor(layout.build_template_context)
blueprint.before_request(responses.redirect_reopened_form)
blueprint.after_request(responses.add_security_headers)
blueprint.after_request(responses.redirect_whole_page)
blueprint.register_error_handler(Exception, errors.render_error)
for _name in find_modules(__name__, recursive=True):
    if _pages := getattr(import_module(_name), "blueprint", None):
        blueprint.register_blueprint(_pages)


def install(app: Flask) -> None:
    """Register the console's pages, template filters and error pages."""
    app.jinja_env.filters.update(
        browser=filters.browser,
        shell_quote=filters.shell_quote,
        callback_status_label=callback_status_label,
        callback_host=callback_health.callback_host,
        callback_origin=callback_health.callback_origin,
        callback_path=callback_health.masked_path,
        callback_health=callback_health.describe_health,
        callback_remedy=callback_health.describe_remedy,
        success_rate=callback_health.describe_success_rate,
        attempt_result=callback_health.describe_result,
        untrusted=filters.untrusted,
        markdown=render_markdown,
        highlight=filters.highlight,
        untrusted_lines=filters.untrusted_lines,
        untrusted_block=filters.untrusted_block,
        error_summary=summarize_error,
        error_trace=filters.error_trace,
        read_json=read_json,
        view_json=view_json,
        json_string=read_json_string,
        elapsed=filters.elapsed,
        escape_invisible=filters.escape_invisible,
        latency_range=filters.latency_range,
        format_time=filters.format_time,
        age=filters.age,
        duration=filters.duration,
        full_stop=filters.full_stop,
        plural=filters.plural,
        consumer_label=filters.consumer_label,
        term=filters.term,
        milliseconds=filters.milliseconds,
        with_query=filter_bar.with_query,
        pairs=filter_bar.pair_with_labels,
        datetime_field=filter_bar.format_datetime_field,
    )
    app.jinja_env.globals.update(
        default_keep_payload_days=DEFAULT_KEEP_PAYLOAD_DAYS,
        get_form_key=get_form_key,
        encode_shown=encode_shown,
        list_typed_text=list_typed_text,
        reason_texts=REASON_TEXTS,
        sign_in_settings=lambda: app_state().settings,
        describe_entry=audit.describe_entry,
        build_list_url=return_link.build_list_url,
        describe_time_range=filter_bar.describe_time_range,
        filter_labels=FILTER_LABELS,
        providers=PROVIDERS,
        actor_labels=audit.ACTOR_LABELS,
    )
    app.jinja_env.tests["event_id"] = filters.is_event_id
    app.url_defaults(return_link.add_return_url)
    app.session_interface = FlashSessionInterface()
    app.register_blueprint(blueprint)
    errors.register_routing_errors(app)
