# `pre-commit install` once; the tools are those of `build/venv`, so that their versions stand in one place.
repos:
  - repo: local
    hooks:
      - id: check
        name: lint, format and types
        entry: make check
        language: system
        pass_filenames: false
        types_or: [python, toml]
