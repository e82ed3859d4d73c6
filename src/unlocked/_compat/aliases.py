"""The names of earlier releases, each with today's. Dotted paths are relative to the package `unlocked`."""

# Modules that have moved.
MODULES: dict[str, str] = {
    "artifact.files": "_utils.paths",
    "artifact.spreadsheets": "_utils.csv_reader",
    "atomic": "_utils.atomic",
    "cache": "_utils.cache",
    "console": "_utils.console",
    "places": "launcher",
    "units": "_utils.units",
}

# By today's module: definitions that it had under another name. A dotted path leads to another module.
NAMES: dict[str, dict[str, str]] = {}

# By today's module and class: members that it had under another name.
MEMBERS: dict[str, dict[str, dict[str, str]]] = {}
