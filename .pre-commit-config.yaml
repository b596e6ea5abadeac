# These hooks use the tools in .venv, so they match `make lint`. Run `make venv` first.
repos:
  - repo: local
    hooks:
      - id: ruff-check
        name: ruff check
        entry: .venv/bin/ruff check --fix --force-exclude
        language: system
        types: [python]
        require_serial: true
      - id: ruff-format
        name: ruff format
        entry: .venv/bin/ruff format --force-exclude
        language: system
        types_or: [python, markdown]
        require_serial: true
      - id: djlint
        name: djlint
        entry: .venv/bin/djlint --check --lint
        language: system
        files: ^templates/.*\.html$
        require_serial: true
