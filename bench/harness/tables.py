"""The names of Restante's tables, for hand-written SQL."""

from restante.storage.tables import accounts, inbox, notifications, quarantine

TENANT = accounts.tenant.name
PROJECTS = accounts.project.name
PRINCIPAL = accounts.principal.name
GRANTS = accounts.granted_scope.name
INBOX = inbox.inbox.name
PRESENCE = inbox.presence.name
EVENTS = inbox.agent_inbox.name
QUEUE = inbox.queue_entry.name
CONTENT = inbox.event_content.name
SCHEDULED = inbox.scheduled_event.name
ARCHIVE = inbox.archived_event.name
FAILURES = quarantine.event_failure.name
NOTIFICATIONS = notifications.notification.name
STREAMS = notifications.open_stream.name
NODE = notifications.node.name
