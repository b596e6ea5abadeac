"""Where each provider puts its signature, and the type, ID, title and subject of a delivery.

To add a provider, add a row here and a member to `Scheme`.

A place is a header's name, a JSON Pointer or a template. A template is text with other places in
braces, and has a value only if all of them do. `{a|b}` uses `b` if `a` is missing.
"""

# ruff: noqa: S106 (`token_header` is the name of a header, not a secret)

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace


@dataclass(frozen=True, slots=True)
class Provider:
    """The rules for one sender's deliveries.

    Attributes:
        type_from: The place of the event type.
        hmac_header: The header with an HMAC-SHA256 of the body.
        token_header: The header with the secret itself. `Authorization` then works too.
        id_from: The place of the delivery's ID.
        action_from: The place of an action, such as `opened`, which a type pattern can name.
        changed_at_from: The place of the time at which a pull request last changed.
        titles: The places of the title. The first that has a value is used.
        ordering_keys: The places of the default ordering key, likewise.
        hashes_key: Whether that key is hashed, because it repeats fields that may be redacted.
        issues: The places of the issue or pull request, likewise. Only those can have a loop.
        type_names: Replacements for types that are hard to read.
        push_types: The patterns of the deliveries that make a waiting review needless.
        firing_types: The patterns of the alerts that a monitor repeats. They supersede by default.
        issues_secret: Whether the provider chooses the secret.
        repeats_bodies: Whether different events can have equal bodies, and only an ID or the time
            between them tells them from a retry.
        timeless_types: The types whose signed bodies have no time or ID of their own, or `*`.
        repeat_id_from: The header that tells a real repeat of such a body from a retry.
        sender_from: The places that tell apart the installations which share a source.
        signs_form_field: Whether a form's signature covers the decoded JSON instead of the body.
    """

    label: str
    type_from: str
    hmac_header: str | None = None
    token_header: str | None = None
    id_from: str | None = None
    action_from: str | None = None
    changed_at_from: str | None = None
    titles: tuple[str, ...] = ()
    ordering_keys: tuple[str, ...] = ()
    hashes_key: bool = False
    issues: tuple[str, ...] = ()
    type_names: Mapping[str, str] = field(default_factory=dict)
    push_types: tuple[str, ...] = ()
    firing_types: tuple[str, ...] = ()
    issues_secret: bool = False
    repeats_bodies: bool = False
    timeless_types: tuple[str, ...] = ()
    repeat_id_from: str | None = None
    sender_from: tuple[str, ...] = ()
    signs_form_field: bool = False


_NUMBER = "#{/pull_request/number|/issue/number|/discussion/number|/number}"
_SUBJECT = _NUMBER + " {/pull_request/title|/issue/title|/discussion/title}"
_CHANGED = tuple(
    f"pull_request.{action}"
    for action in (
        "opened",
        "reopened",
        "closed",
        "base_changed",
        "ready_for_review",
        "converted_to_draft",
    )
)
_GITLAB_CHANGES = ("open", "reopen", "push", "close", "merge")
_GITHUB_ISSUES = ("{/repository/full_name}" + _NUMBER, "{/pull_request/html_url|/issue/html_url}")
_GITLAB_ISSUES = (
    "gitlab:{/merge_request/target_project_id}!{/merge_request/iid}",
    "gitlab:{/object_attributes/target_project_id}!{/object_attributes/iid}",
    "gitlab:{/issue/project_id|/object_attributes/project_id}#{/issue/iid|/object_attributes/iid}",
    "{/merge_request/url|/issue/url}",
)
_BITBUCKET_PULL_REQUEST = (
    "{/repository/full_name|/pullRequest/toRef/repository/id}#{/pullrequest/id|/pullRequest/id}"
)

# https://docs.github.com/en/webhooks/webhook-events-and-payloads
_GITHUB = Provider(
    "GitHub",
    "X-GitHub-Event",
    action_from="/action",
    changed_at_from="/pull_request/updated_at",
    titles=(
        "Comment by {/comment/user/login} on " + _SUBJECT,
        "Review by {/review/user/login} of " + _SUBJECT,
        _SUBJECT,
        "Push to {/ref}: {/head_commit/message}",
        "{/release/tag_name|/workflow_run/name|/check_run/name|/ref} in {/repository/full_name}",
        "{/repository/full_name|/organization/login|/sender/login}",
    ),
    ordering_keys=_GITHUB_ISSUES,
    issues=_GITHUB_ISSUES,
    timeless_types=("repository_dispatch", "workflow_dispatch"),
    repeat_id_from="X-GitHub-Delivery",
    push_types=(*_CHANGED, "pull_request.synchronize"),
)
# https://docs.gitea.com/usage/webhooks
_GITEA = replace(
    _GITHUB,
    label="Gitea",
    type_from="X-Gitea-Event",
    hmac_header="X-Gitea-Signature",
    signs_form_field=True,
    timeless_types=("create", "delete", "wiki"),
    repeat_id_from="X-Gitea-Delivery",
    push_types=(*_CHANGED, "pull_request.synchronized"),
)
# https://prometheus.io/docs/alerting/latest/configuration/#webhook_config
_ALERTMANAGER = Provider(
    "Alertmanager",
    "/status",
    token_header="Authorization",
    titles=(
        "{/commonLabels/alertname}: {/commonAnnotations/summary} ({/status})",
        "{/commonLabels/alertname|/alerts/0/labels/alertname|/title} ({/status})",
    ),
    ordering_keys=("/groupKey",),
    hashes_key=True,
    sender_from=("/externalURL", "/orgId"),
    firing_types=("firing",),
    repeats_bodies=True,
)

PROVIDERS = {
    "github": _GITHUB,
    # https://docs.gitlab.com/user/project/integrations/webhook_events/
    "gitlab": Provider(
        "GitLab",
        "{/object_kind|/event_name|X-Gitlab-Event}",
        token_header="X-Gitlab-Token",
        id_from="{webhook-id|Idempotency-Key}",
        action_from="/object_attributes/action",
        changed_at_from="/object_attributes/updated_at",
        titles=(
            "Pipeline for {/object_attributes/ref} ({/object_attributes/status})",
            "Comment on !{/merge_request/iid} {/merge_request/title}",
            "Comment on #{/issue/iid} {/issue/title}",
            "!{/object_attributes/iid} {/object_attributes/title} into {/object_attributes/target_branch}",
            "#{/object_attributes/iid} {/object_attributes/title}",
            "{/build_name|/tag|/ref} in {/project/path_with_namespace|/project_name}",
            "{/object_attributes/title|/project/path_with_namespace}",
        ),
        ordering_keys=(*_GITLAB_ISSUES, "{/object_attributes/url}"),
        issues=_GITLAB_ISSUES,
        push_types=tuple(f"merge_request.{action}" for action in _GITLAB_CHANGES),
        repeats_bodies=True,
    ),
    "gitea": _GITEA,
    # https://forgejo.org/docs/latest/user/webhooks/
    "forgejo": replace(
        _GITEA,
        label="Forgejo",
        type_from="X-Forgejo-Event",
        hmac_header="X-Forgejo-Signature",
        repeat_id_from="X-Forgejo-Delivery",
    ),
    # https://support.atlassian.com/bitbucket-cloud/docs/event-payloads/
    # https://confluence.atlassian.com/bitbucketserver/event-payload-938025882.html
    "bitbucket": Provider(
        "Bitbucket",
        "X-Event-Key",
        hmac_header="X-Hub-Signature",
        changed_at_from="{/pullrequest/updated_on|/date}",
        titles=(
            "#{/pullrequest/id|/pullRequest/id} {/pullrequest/title|/pullRequest/title}",
            "Push to {/push/changes/0/new/name|/changes/0/ref/displayId}",
            "{/issue/title|/repository/full_name|/repository/name}",
        ),
        ordering_keys=(_BITBUCKET_PULL_REQUEST,),
        issues=(_BITBUCKET_PULL_REQUEST, "{/repository/full_name} issue {/issue/id}"),
        push_types=(
            *(f"pullrequest:{a}" for a in ("created", "updated", "fulfilled", "rejected")),
            *(f"pr:{a}" for a in ("opened", "from_ref_updated", "merged", "declined")),
        ),
    ),
    # https://linear.app/developers/webhooks
    "linear": Provider(
        "Linear",
        "{/type|Linear-Event}",
        hmac_header="Linear-Signature",
        id_from="Linear-Delivery",
        action_from="/action",
        titles=(
            "{/data/identifier|/issueData/identifier} {/data/title|/issueData/title}",
            "{/agentSession/issue/identifier} {/agentSession/issue/title}",
            "{/type} on {/data/issue/identifier} {/data/issue/title}",
            "{/data/title|/data/name|/data/body}",
        ),
        ordering_keys=("{/data/issueId|/data/id|/issueData/id|/agentSession/issueId}",),
        issues=("{/data/issueId|/data/identifier|/issueData/id|/agentSession/issueId}",),
        issues_secret=True,
    ),
    # https://developer.atlassian.com/cloud/jira/platform/webhooks/
    "jira": Provider(
        "Jira",
        "/webhookEvent",
        hmac_header="X-Hub-Signature",
        id_from="X-Atlassian-Webhook-Identifier",
        titles=("{/issue/key} {/issue/fields/summary}", "{/issue/key|/sprint/name|/version/name}"),
        ordering_keys=("/issue/key",),
        issues=("/issue/key",),
    ),
    # https://docs.sentry.io/integrations/integration-platform/webhooks/
    "sentry": Provider(
        "Sentry",
        "Sentry-Hook-Resource",
        hmac_header="Sentry-Hook-Signature",
        timeless_types=("*",),
        repeat_id_from="Request-ID",
        action_from="/action",
        titles=(
            "{/data/issue/title|/data/event/title|/data/error/title}",
            "{/data/description_title|/data/metric_alert/title|/data/comment}",
        ),
        ordering_keys=(
            "sentry:{/data/issue/id|/data/event/issue_id|/data/error/issue_id|/data/issue_id}",
            "sentry-alert:{/data/metric_alert/id}",
        ),
        issues_secret=True,
    ),
    # https://grafana.com/docs/grafana/latest/alerting/configure-notifications/manage-contact-points/integrations/webhook-notifier/
    "grafana": replace(_ALERTMANAGER, label="Grafana", hmac_header="X-Grafana-Alerting-Signature"),
    "alertmanager": _ALERTMANAGER,
    # https://github.com/PagerDuty/developer-docs/tree/main/docs/webhooks
    "pagerduty": Provider(
        "PagerDuty",
        "/event/event_type",
        hmac_header="X-PagerDuty-Signature",
        id_from="/event/id",
        titles=("{/event/data/title|/event/data/incident/summary|/event/data/summary}",),
        ordering_keys=("{/event/data/incident/id|/event/data/id}",),
        issues_secret=True,
    ),
    # https://github.com/louislam/uptime-kuma/blob/master/server/notification-providers/webhook.js
    "uptime_kuma": Provider(
        "Uptime Kuma",
        "{/heartbeat/status}",
        token_header="Authorization",
        titles=("/msg",),
        ordering_keys=("monitor:{/monitor/id}",),
        type_names={"0": "down", "1": "up", "2": "pending", "3": "maintenance", "": "notice"},
        # The body names no installation, and each one numbers its monitors from 1.
        sender_from=("/monitor/name", "/monitor/url", "/monitor/hostname"),
        firing_types=("down",),
        repeats_bodies=True,
    ),
    # https://docs.stripe.com/api/events/object
    "stripe": Provider(
        "Stripe",
        "/type",
        id_from="/id",
        titles=("{/data/object/number|/data/object/description|/data/object/id|/id} ({/type})",),
        issues_secret=True,
    ),
    # https://docs.slack.dev/apis/events-api/
    "slack": Provider(
        "Slack",
        "/event/type",
        id_from="/event_id",
        titles=("{/event/text|/event/message/text}", "Reaction :{/event/reaction}:"),
        issues_secret=True,
    ),
    "standard_webhooks": Provider("Standard Webhooks", "/type"),
    "hmac": Provider("Other, with an HMAC signature", "/type", repeats_bodies=True),
    "token": Provider(
        "Other, with a fixed token",
        "/type",
        token_header="Authorization",
        id_from="{webhook-id|Idempotency-Key}",
        repeats_bodies=True,
    ),
}
