"""Register how each documented code block is tested: run, read, or skipped with a reason.

A row is (page, heading, languages, test or reason). `*` matches any heading or language, and `|`
separates languages.
"""

from __future__ import annotations

TRANSCRIPT = "tests/docs/test_transcript.py:test_readme_output_matches_actual_output"
QUICK = "tests/docs/test_quickstarts.py:test_quickstart_output_matches_documentation"
TOGETHER = "tests/docs/test_together.py:test_four_agents_share_the_demo_tenants_work"
PAGES = "tests/acceptance/test_operators_pages.py"
SNIPPETS = "tests/docs/test_snippets.py"
SDK = "tests/sdk/test_readme.py:test_the_examples_of_the_readme_run"
SDK_JS = "tests/sdk_js/test_package.py:test_readme_examples_run"
WEBHOOKS = "tests/docs/test_webhooks_page.py"
VERIFIERS = "tests/acceptance/test_webhooks.py"
DEPLOY = "tests/docs/test_deploy.py"
COMMANDS = "tests/docs/test_commands.py"
START = "tests/docs/test_together.py:test_readme_quickstart_receives_the_first_event"

RUN = [
    ("README.md", "Start", "sh", START),
    ("README.md", "The first five minutes", "sh|json|text", TRANSCRIPT),
    ("README.md", "An agent without writing HTTP", "sh", TRANSCRIPT),
    (
        "README.md",
        "An agent without writing HTTP",
        "python",
        "tests/docs/test_transcript.py:test_readme_python_example_loads",
    ),
    ("docs/get-started/quickstart.md", "*", "sh|text", TOGETHER),
    (
        "docs/how-to/use-the-admin-api.md",
        "*",
        "*",
        "tests/docs/test_transcript.py:test_administration_page_output_matches_actual_output",
    ),
    ("docs/how-to/write-an-agent.md", "Before you begin", "*", QUICK),
    ("docs/how-to/write-an-agent.md", "curl", "*", QUICK),
    ("docs/how-to/write-an-agent.md", "Python", "*", QUICK),
    ("docs/how-to/write-an-agent.md", "JavaScript", "*", QUICK),
    (
        "docs/how-to/write-an-agent.md",
        "MCP",
        "json",
        "tests/sdk/mcp/test_tools.py:test_documented_stdio_configuration_works",
    ),
    (
        "docs/how-to/write-an-agent.md",
        "MCP",
        "sh",
        "tests/sdk/mcp/test_clients.py:test_model_reads_payload_and_memory_and_acks",
    ),
    ("docs/how-to/publish-events.md", "*", "*", QUICK),
    ("docs/how-to/use-cloudevents-and-a2a.md", "CloudEvents", "*", TRANSCRIPT),
    ("docs/how-to/use-cloudevents-and-a2a.md", "A2A", "*", TRANSCRIPT),
    ("docs/how-to/store-agent-memory.md", "A key", "*", TRANSCRIPT),
    (
        "docs/how-to/store-agent-memory.md",
        "A turn",
        "python",
        f"{SNIPPETS}:test_memory_snippet_returns_a_turn",
    ),
    ("docs/how-to/use-rooms.md", "Two agents and a room", "*", TRANSCRIPT),
    (
        "docs/how-to/set-up-a-database.md",
        "Share a database with your application",
        "python",
        "tests/packaging/test_shared_database.py",
    ),
    (
        "docs/how-to/publish-in-a-transaction.md",
        "In Python",
        "python",
        "tests/restante/inbox/publishing/test_documented_examples.py",
    ),
    (
        "docs/how-to/publish-in-a-transaction.md",
        "In any other language",
        "*",
        "tests/restante/inbox/publishing/test_plain_sql.py",
    ),
    (
        "docs/how-to/respond-to-alerts.md",
        "*",
        "sh",
        "tests/docs/test_runbook.py:test_runbook_commands_succeed",
    ),
    (
        "docs/how-to/manage-tenants.md",
        "By a service",
        "sh",
        f"{PAGES}:test_documented_egress_and_service_commands_succeed",
    ),
    (
        "docs/reference/settings.md",
        "Calls to the outside",
        "sh",
        f"{PAGES}:test_documented_egress_and_service_commands_succeed",
    ),
    (
        "docs/how-to/set-up-a-database.md",
        "Databases",
        "sql",
        f"{PAGES}:test_documented_commands_create_database_and_copy_to_it",
    ),
    (
        "docs/how-to/set-up-a-database.md",
        "From one database to another",
        "sh",
        f"{PAGES}:test_documented_commands_create_database_and_copy_to_it",
    ),
    (
        "docs/how-to/deploy.md",
        "On a machine",
        "ini",
        f"{DEPLOY}:test_env_file_parses_the_same_in_shell_and_systemd",
    ),
    (
        "docs/how-to/deploy.md",
        "The first tenant",
        "sh",
        f"{PAGES}:test_documented_commands_create_the_first_tenant",
    ),
    ("docs/how-to/upgrade-and-back-up.md", "*", "sh", f"{PAGES}:test_upgrade_backup_and_restore"),
    ("docs/how-to/receive-webhooks.md", "Try it on one machine", "*", WEBHOOKS),
    ("docs/how-to/receive-webhooks.md", "With the SDK", "python", VERIFIERS),
    ("docs/how-to/receive-webhooks.md", "By the secret, with Standard Webhooks", "*", VERIFIERS),
    ("docs/how-to/receive-webhooks.md", "By the server's key, RFC 9421", "*", VERIFIERS),
    ("sdk/js/README.md", "Quickstart in Node", "js", SDK_JS),
    ("sdk/js/README.md", "The client", "js", SDK_JS),
    ("sdk/js/README.md", "Webhooks", "js", SDK_JS),
    ("sdk/python/README.md", "Quickstart", "sh|python", SDK),
    ("sdk/python/README.md", "Signed requests", "python", SDK),
    ("sdk/python/README.md", "The client", "python", SDK),
    (
        "sdk/python/README.md",
        "Webhooks",
        "py",
        f"{SNIPPETS}:test_python_readme_webhook_snippet_handles_delivery",
    ),
    (
        "sdk/python/README.md",
        "What others wrote is data",
        "py",
        f"{SNIPPETS}:test_python_readme_snippet_fences_untrusted_content",
    ),
]
"""A test takes these blocks from their page and runs them, or compares them with what was printed."""

READ = [
    ("CONTRIBUTING.md", "*", "sh", f"{COMMANDS}:test_documented_make_targets_and_variables_exist"),
    ("README.md", "Test", "sh", f"{COMMANDS}:test_documented_make_targets_and_variables_exist"),
    ("bench/README.md", "*", "sh", f"{COMMANDS}:test_documented_make_targets_and_variables_exist"),
    (
        "docs/explanation/guarantees.md",
        "*",
        "sh",
        f"{COMMANDS}:test_documented_make_targets_and_variables_exist",
    ),
    ("docs/explanation/scaling.md", "*", "*", "tests/bench/test_scale.py"),
    (
        "docs/reference/event-statuses.md",
        "*",
        "mermaid",
        "tests/docs/test_state_machine.py:test_diagram_matches_transition_table",
    ),
    ("docs/how-to/run-a-mysql-cluster.md", "*", "ini|sql", "tests/docs/test_group_page.py"),
    ("docs/how-to/run-a-mysql-cluster.md", "Setting it up", "sh", "tests/docs/test_group_page.py"),
    (
        "docs/how-to/set-up-a-database.md",
        "Whether mail is safe there",
        "sh",
        "tests/acceptance/test_leak_test.py",
    ),
    (
        "docs/how-to/deploy.md",
        "On a machine",
        "sh",
        f"{DEPLOY}:test_install_instructions_match_systemd_unit",
    ),
    (
        "docs/how-to/deploy.md",
        "The first tenant",
        "sh proxy",
        f"{COMMANDS}:test_documented_commands_parse",
    ),
    (
        "docs/how-to/deploy.md",
        "In containers",
        "sh",
        f"{DEPLOY}:test_documented_commands_create_compose_variables",
    ),
    (
        "docs/how-to/upgrade-and-back-up.md",
        "Upgrade",
        "sh host",
        f"{DEPLOY}:test_upgrade_instructions_match_install_instructions",
    ),
    ("sdk/js/README.md", "Quickstart in Node", "sh", SDK_JS),
    (
        "sdk/js/README.md",
        "In a page",
        "html",
        f"{SNIPPETS}:test_javascript_readme_snippet_parses_and_imports_exist",
    ),
    (
        "sdk/python/README.md",
        "MCP server",
        "json",
        f"{SNIPPETS}:test_mcp_configuration_snippet_is_valid",
    ),
    (
        "sdk/python/README.md",
        "*",
        "console",
        f"{COMMANDS}:test_documented_commands_parse",
    ),
]
"""Tests do not run these blocks, but check that the names in them exist."""

LEFT = [
    (
        "docs/get-started/quickstart.md",
        "The model",
        "sh mcp",
        "fetches a package; the tests' environment has it",
    ),
    (
        "docs/how-to/respond-to-alerts.md",
        "RestanteDown",
        "sh systemd",
        "needs systemd as the machine's first process",
    ),
    ("docs/explanation/code-tour.md", "*", "", "a picture"),
    (
        "sdk/js/README.md",
        "Traces",
        "text",
        "calls OpenTelemetry's packages, which the tests have not",
    ),
]
"""Untested blocks, each with its reason."""
