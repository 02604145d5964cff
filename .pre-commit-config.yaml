# The hooks use the tools in .venv, so that they have the same locked versions as `scripts/test`.
# Create it with `scripts/setup test`, then run `pre-commit install`.
repos:
  - repo: local
    hooks:
      - id: ruff-check
        name: ruff check
        entry: .venv/bin/ruff check --fix --force-exclude
        language: system
        types: [python]
      - id: ruff-format
        name: ruff format
        entry: .venv/bin/ruff format --force-exclude
        language: system
        types: [python]
      - id: mypy
        name: mypy
        entry: .venv/bin/mypy
        language: system
        files: ^(common|services|plugins|benchmarks|tests/chaos|tests/support)/.*\.py$
        pass_filenames: false
      - id: lint-imports
        name: import contracts
        entry: .venv/bin/lint-imports
        language: system
        files: ^(common|services|plugins)/.*\.py$
        pass_filenames: false
