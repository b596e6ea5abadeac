"""The names of Restante's tables, for hand-written SQL."""

from restante.storage.tables import events, failures, identity, inboxes, signals

TENANT = identity.tenant.name
PROJECTS = identity.project.name
PRINCIPAL = identity.principal.name
GRANTS = identity.granted_scope.name
INBOX = inboxes.inbox.name
PRESENCE = inboxes.presence.name
EVENTS = events.agent_inbox.name
CONTENT = events.event_content.name
SCHEDULED = events.scheduled_event.name
ARCHIVE = events.archived_event.name
FAILURES = failures.event_failure.name
NOTIFICATIONS = signals.notification.name
STREAMS = signals.open_stream.name
NODE = signals.node.name
