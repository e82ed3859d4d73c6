"""Writes api.md from the docstrings: `python docs/write_api.py`. It reads the source, so it needs no framework."""

import ast
import re
import textwrap
from collections.abc import Iterator
from pathlib import Path

PAGE = Path(__file__).with_name("api.md")
SOURCE = PAGE.parents[1] / "src"
WIDTH = 100  # characters of a signature's line
# By section: names below `unlocked`, each with the members that are shown. None shows all public ones with a docstring.
SECTIONS: dict[str, dict[str, list[str] | None]] = {
    "Gossip": {
        "gossip.AsyncGossip": None,
        "gossip.frameworks.lightning.GossipCallback": None,
        "gossip.frameworks.transformers.GossipCallback": None,
        "gossip.frameworks.accelerate.GossipAccelerator": None,
        "launcher.set_rank_variables": None,
        "gossip.simulate": None,
        "gossip.replay": None,
        "gossip.Engine": ["now", "counts"],
        "gossip.momentum": ["Constants", "mix_", "descend_", "average_", "communicate_"],
        "gossip.topology": ["build", "laplacian", "chi", "graph"],
        "gossip.stationary": ["Problem", "Spectrum", "consensus_distance", "stability_limit", "best_strength"],
        "gossip.rules": None,
    },
    "Forward gradients": {
        "forward_gradient.ForwardGradient": None,
        "forward_gradient.Stage": None,
        "forward_gradient.Method": [],
        "forward_gradient.split": None,
        "forward_gradient.heads": [
            "shapes",
            "linear",
            "cnn",
            "mlp",
            "predsim",
            "per_token",
            "language_model",
            "MeanOverTokens",
        ],
        "forward_gradient.losses": None,
        "forward_gradient.estimator.estimate": None,
        "forward_gradient.Estimate": None,
        "forward_gradient.project": None,
        "forward_gradient.guesses": ["Guess", "Block", "register"],
        "forward_gradient.targets": ["Target", "register"],
        "forward_gradient.memory.peak_bytes": None,
    },
    "Networks": {
        "record.load_model": None,
        "vision.models.register": None,
        "vision.blocks.register": None,
        "vision.auxiliary.register": None,
    },
}

Definition = ast.Module | ast.ClassDef | ast.FunctionDef


def find_definition(name: str) -> Definition:
    """Return the module, class or function with this dotted name. Follows imports."""
    path = SOURCE.joinpath(*name.split("."))
    for file in (path.with_suffix(".py"), path / "__init__.py"):
        if file.name in {other.name for other in file.parent.glob("*.py")}:  # macOS would take Stage.py for stage.py
            return ast.parse(file.read_text("utf-8"))
    parent, _, member = name.rpartition(".")
    for node in ast.walk(find_definition(parent)):
        if isinstance(node, ast.ImportFrom) and member in [alias.name for alias in node.names]:
            return find_definition(f"{node.module}.{member}")
        if isinstance(node, ast.ClassDef | ast.FunctionDef) and node.name == member:
            return node
    raise LookupError(name)


def list_members(parent: Definition, names: list[str] | None) -> list[ast.ClassDef | ast.FunctionDef]:
    members = {node.name: node for node in parent.body if isinstance(node, ast.ClassDef | ast.FunctionDef)}
    if names is None:
        names = [name for name, node in members.items() if not name.startswith("_") and ast.get_docstring(node)]
    return [members[name] for name in names]


def render_field(field: ast.AnnAssign) -> str:
    """Return the field of a dataclass as a parameter. Its default may be inside `setting(...)` or `field(...)`."""
    name, default = ast.unparse(field.target), field.value
    if name == "_":  # KW_ONLY
        return "*"
    if isinstance(default, ast.Call):
        factories = [ast.Call(word.value, [], []) for word in default.keywords if word.arg == "default_factory"]
        default = next(iter([*default.args, *factories]), None)
    return name if default is None else f"{name}={ast.unparse(default)}"


def render_parameters(node: ast.ClassDef | ast.FunctionDef) -> str:
    """Return the public parameters of a function or class with their defaults, and without types."""
    if isinstance(node, ast.ClassDef):
        for member in node.body:
            if isinstance(member, ast.FunctionDef) and member.name == "__init__":
                return render_parameters(member)
        return ", ".join(render_field(field) for field in node.body if isinstance(field, ast.AnnAssign))
    for parameter in ast.walk(node.args):
        if isinstance(parameter, ast.arg):
            parameter.annotation = None
    return re.sub(r"^(self|cls)(, |$)|, _\w+=None$", "", ast.unparse(node.args))


def render_signature(node: ast.ClassDef | ast.FunctionDef) -> str:
    lines = textwrap.fill(f"{node.name}({render_parameters(node)})", WIDTH, subsequent_indent="    ")
    return f"```text\n{lines}\n```"


def render_section(match: re.Match[str]) -> str:
    """Convert a section of a docstring in Google's style, such as `Args:`, to Markdown."""
    title, body = match[1], textwrap.dedent(match[2]).strip()
    if title.startswith("Example"):
        return f"```pycon\n{body}\n```\n"
    if title == "Returns":
        return f"**Returns:** {body}\n"
    entries = re.sub(r"^([\w*]+(?:, \w+)*)( \(\w+\))?: ", r"- `\1`: ", body, flags=re.MULTILINE)
    return f"**{title}:**\n\n{entries}\n"


def render_definition(name: str, node: Definition, members: list[str] | None, level: int) -> Iterator[str]:
    yield f"{'#' * level} `{name}`"
    if not isinstance(node, ast.Module) and "property" not in map(ast.unparse, node.decorator_list):
        yield render_signature(node)
    sections = r"^(Args|Attributes|Returns|Raises|Examples?):\n((?:    .*\n|\n(?=    ))+)"
    yield re.sub(sections, render_section, f"{ast.get_docstring(node)}\n", flags=re.MULTILINE).strip()
    if not isinstance(node, ast.FunctionDef):
        for member in list_members(node, members):
            yield from render_definition(f"{name.rpartition('.')[2]}.{member.name}", member, None, level + 1)


def render_page() -> str:
    parts = ["# API reference", "This page is generated from the docstrings by `python docs/write_api.py`."]
    for title, entries in SECTIONS.items():
        parts.append(f"## {title}")
        for name, members in entries.items():
            parts += render_definition(f"unlocked.{name}", find_definition(f"unlocked.{name}"), members, level=3)
    return "\n\n".join(parts) + "\n"


if __name__ == "__main__":
    PAGE.write_text(render_page(), "utf-8")
