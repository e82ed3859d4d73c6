"""Imports the files and modules that the setting `plugins` names, and says where one of them has failed."""

import importlib
import importlib.util
import os
import re
import sys
import traceback
from importlib.machinery import ModuleSpec, SourceFileLoader
from pathlib import Path

from unlocked import plugin_code, registry
from unlocked.errors import SettingError, format_with_type

LOADED: dict[str, str] = {}  # by the path of its file: how another process can name a plugin


def load_plugins(names: str) -> None:
    """Import files and modules, separated by commas or spaces, each once. Raises `SettingError` if one fails."""
    for part in [names] if os.path.isfile(names) else re.sub(r"""[\[\]"']""", "", names).split(","):
        for name in [part.strip()] if os.path.isfile(part.strip()) else part.split():
            _load_plugin(name)


def _load_plugin(name: str) -> None:
    path = Path(os.path.expanduser(name)).resolve()
    is_module = not name.endswith(".py") and re.fullmatch(r"\w+(\.\w+)*", name)
    if not (is_module or path.is_file()):
        raise SettingError("plugins", name, f"must be a Python file or a module: there is no file {path}")
    if (folder := os.getcwd() if is_module else str(path.parent)) not in sys.path:
        sys.path.append(folder)  # for the plugin's own helpers
    try:
        with registry.refusing_replacements(), plugin_code.watching(plugin_code.READ_AT_IMPORT):
            if is_module:
                LOADED[str(importlib.import_module(name).__file__)] = name
            elif str(path) not in LOADED:
                _run_file(path)
                LOADED[str(path)] = str(path)
    except (Exception, SystemExit) as error:
        frames = [frame for frame in traceback.extract_tb(error.__traceback__) if frame.name == "<module>"]
        place = f"{Path(frames[0].filename).name}, line {frames[0].lineno}: " if frames else ""
        reason = str(error) if isinstance(error, SettingError) else format_with_type(error)
        raise SettingError("plugins", name, place + reason) from None


def _run_file(path: Path) -> None:
    """Import a file from its source: Python's cache would miss an edit within the same second."""
    name = re.sub(r"\W", "_", path.stem)
    if getattr(sys.modules.get(name), "__file__", None) == str(path):  # another plugin has imported it
        return
    if name in sys.modules or getattr(importlib.util.find_spec(name), "origin", str(path)) != str(path):
        name = f"_plugin_{len(LOADED)}_{name}"
    spec = ModuleSpec(name, SourceFileLoader(name, str(path)), origin=str(path))
    module = sys.modules[name] = importlib.util.module_from_spec(spec)
    module.__file__ = str(path)
    try:
        exec(compile(path.read_bytes(), path, "exec", dont_inherit=True), vars(module))
    except BaseException:
        del sys.modules[name]
        raise


def explain_error(error: BaseException) -> str:
    """Return a line with the plugin's file if an error has passed through a plugin's code, else an empty text."""
    files = {*LOADED, *registry.ORIGINS.values()}
    frames = [frame for frame in traceback.extract_tb(error.__traceback__) if frame.filename in files]
    return f"{frames[-1].filename}, line {frames[-1].lineno}: {format_with_type(error)}" if frames else ""
