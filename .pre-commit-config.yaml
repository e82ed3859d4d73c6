repos:
  - repo: https://github.com/astral-sh/ruff-pre-commit
    rev: v0.17.9
    hooks:
      - id: ruff
        args: [--fix]
      - id: ruff-format
  - repo: https://github.com/snakemake/snakefmt
    rev: v2.1.0
    hooks:
      - id: snakefmt
        additional_dependencies: ["black<26.12"]
