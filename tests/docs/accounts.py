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
    ("docs/together.md", "*", "sh|text", TOGETHER),
    (
        "docs/administration.md",
        "*",
        "*",
        "tests/docs/test_transcript.py:test_administration_page_output_matches_actual_output",
    ),
    ("docs/agents.md", "Before you begin", "*", QUICK),
    ("docs/agents.md", "curl", "*", QUICK),
    ("docs/agents.md", "Python", "*", QUICK),
    ("docs/agents.md", "JavaScript", "*", QUICK),
    (
        "docs/agents.md",
        "MCP",
        "json",
        "tests/sdk/mcp/test_tools.py:test_documented_stdio_configuration_works",
    ),
    (
        "docs/agents.md",
        "MCP",
        "sh",
        "tests/sdk/mcp/test_clients.py:test_model_reads_payload_and_memory_and_acks",
    ),
    ("docs/producers.md", "*", "*", QUICK),
    ("docs/bridges.md", "CloudEvents", "*", TRANSCRIPT),
    ("docs/bridges.md", "A2A", "*", TRANSCRIPT),
    ("docs/memory.md", "A key", "*", TRANSCRIPT),
    ("docs/memory.md", "A turn", "python", f"{SNIPPETS}:test_memory_snippet_returns_a_turn"),
    ("docs/rooms.md", "Two agents and a room", "*", TRANSCRIPT),
    (
        "docs/databases.md",
        "Share a database with your application",
        "python",
        "tests/packaging/test_shared_database.py",
    ),
    (
        "docs/publishing.md",
        "In Python",
        "python",
        "tests/restante/inbox/publishing/test_documented_examples.py",
    ),
    (
        "docs/publishing.md",
        "In any other language",
        "*",
        "tests/restante/inbox/publishing/test_plain_sql.py",
    ),
    (
        "docs/runbook.md",
        "*",
        "sh",
        "tests/docs/test_runbook.py:test_runbook_commands_succeed",
    ),
    (
        "docs/tenants.md",
        "By a service",
        "sh",
        f"{PAGES}:test_documented_egress_and_service_commands_succeed",
    ),
    (
        "docs/settings.md",
        "Calls to the outside",
        "sh",
        f"{PAGES}:test_documented_egress_and_service_commands_succeed",
    ),
    (
        "docs/databases.md",
        "Databases",
        "sql",
        f"{PAGES}:test_documented_commands_create_database_and_copy_to_it",
    ),
    (
        "docs/databases.md",
        "From one database to another",
        "sh",
        f"{PAGES}:test_documented_commands_create_database_and_copy_to_it",
    ),
    (
        "docs/deploy.md",
        "On a machine",
        "ini",
        f"{DEPLOY}:test_env_file_parses_the_same_in_shell_and_systemd",
    ),
    (
        "docs/deploy.md",
        "The first tenant",
        "sh",
        f"{PAGES}:test_documented_commands_create_the_first_tenant",
    ),
    ("docs/upgrades.md", "*", "sh", f"{PAGES}:test_upgrade_backup_and_restore"),
    ("docs/webhooks.md", "Try it on one machine", "*", WEBHOOKS),
    ("docs/webhooks.md", "With the SDK", "python", VERIFIERS),
    ("docs/webhooks.md", "By the secret, with Standard Webhooks", "*", VERIFIERS),
    ("docs/webhooks.md", "By the server's key, RFC 9421", "*", VERIFIERS),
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
        "docs/reliability.md",
        "*",
        "sh",
        f"{COMMANDS}:test_documented_make_targets_and_variables_exist",
    ),
    ("docs/scale.md", "*", "*", "tests/bench/test_scale.py"),
    (
        "docs/state-machine.md",
        "*",
        "mermaid",
        "tests/docs/test_state_machine.py:test_diagram_matches_transition_table",
    ),
    ("docs/cluster.md", "*", "ini|sql", "tests/docs/test_group_page.py"),
    ("docs/cluster.md", "Setting it up", "sh", "tests/docs/test_group_page.py"),
    (
        "docs/databases.md",
        "Whether mail is safe there",
        "sh",
        "tests/acceptance/test_leak_test.py",
    ),
    (
        "docs/deploy.md",
        "On a machine",
        "sh",
        f"{DEPLOY}:test_install_instructions_match_systemd_unit",
    ),
    (
        "docs/deploy.md",
        "The first tenant",
        "sh proxy",
        f"{COMMANDS}:test_documented_commands_parse",
    ),
    (
        "docs/deploy.md",
        "In containers",
        "sh",
        f"{DEPLOY}:test_documented_commands_create_compose_variables",
    ),
    (
        "docs/upgrades.md",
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
    ("docs/together.md", "The model", "sh mcp", "fetches a package; the tests' environment has it"),
    (
        "docs/runbook.md",
        "RestanteDown",
        "sh systemd",
        "needs systemd as the machine's first process",
    ),
    ("docs/main-flow.md", "*", "", "a picture"),
    (
        "sdk/js/README.md",
        "Traces",
        "text",
        "calls OpenTelemetry's packages, which the tests have not",
    ),
]
"""Untested blocks, each with its reason."""
