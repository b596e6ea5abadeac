"""The rows of "Needs attention". The overview shows them, and members are notified of them.

A rule is a function that takes a `TenantState` and returns `Alert`s, which `alert` defines.
`inbox_rules` turns the findings of inboxes into rows, `rules` has all other rules, and `attention`
runs them. `outboxes` stores the reports that two of the rules read.

To add an alert, add its rule to `rules`, and its wording to `templates/console/alerts/`. A new reason
why events fail or wait needs none, because `restante.reporting.inboxes.symptoms` already finds it.
"""
