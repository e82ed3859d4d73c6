"""Tests the README, the docs and the notebook: length, current results, and that commands, links and code work."""

from __future__ import annotations

import ast
import json
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from types import ModuleType

import pytest

from unlocked import cli
from unlocked.planning.config import ROOT
from unlocked.planning.plan import Plan
from unlocked.report import docs
from unlocked.report.sources import Sources
from unlocked.workflow.rules import Setup

PAGES = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", *sorted((ROOT / "docs").glob("*.md"))]
README = (ROOT / "README.md").read_text()
WORKFLOW = "".join(path.read_text() for path in [ROOT / "Snakefile", *(ROOT / "workflow" / "rules").iterdir()])
BLOCK = re.compile(r"^ *```(\w*)\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
PROGRAM = re.compile(r"(?:\.venv/bin/)?(unlocked|snakemake|wandb|pre-commit|pip)|python3 reproduce\.py")
EXAMPLES = {"ID": "x", "KEY=VALUE": "a=b", "FILE": "f", "NAME": "x", "CONFIG...": "f", "CONFIG": "f"}


def blocks(page: Path, *languages: str) -> list[str]:
    """Return the code blocks of a page that are in one of these languages; "" stands for blocks without a language."""
    return [text for language, text in BLOCK.findall(page.read_text()) if language in languages]


def commands(page: Path) -> list[str]:
    """Return a page's commands: lines of shell blocks without comments, and inline code that starts like a command."""
    lines = [line.strip() for text in blocks(page, "", "bash") for line in text.replace("\\\n", " ").splitlines()]
    lines += [text.replace("\n", " ") for text in re.findall(r"`([^`]+)`", BLOCK.sub("", page.read_text()))]
    parts = [part.split(" #")[0].split("|")[0].strip() for line in lines for part in line.split("&&")]
    parts = [re.sub(r"^(\w+=\S+ )+", "", part) for part in parts]
    return [part for part in parts if " " in part and PROGRAM.match(part)]


CASES = [(page.name, line) for page in PAGES for line in dict.fromkeys(commands(page))]


@pytest.fixture(scope="module")
def plan() -> Plan:
    return Plan("quick")


@pytest.mark.parametrize("line", [line for _, line in CASES], ids=[": ".join(case) for case in CASES])
def test_commands(line: str, plan: Plan) -> None:
    """The targets, options and settings of every documented command exist.

    What a command does is tested with its code.
    """
    words = shlex.split(re.sub(r"<[^>]*>|\.\.\.|\$\w+", "x", line))
    words = [EXAMPLES.get(word, word) for word in words]
    program = Path(words[0]).name
    rest = words[1:]
    if program == "unlocked" and rest != ["--help"]:
        assert rest[0] in {action.__name__ for action in cli.COMMANDS}
        if len(rest) > 1:  # a single word only mentions a command
            cli.parser().parse_args(rest)  # exits, which fails the test, if an option does not exist
    elif program == "snakemake" or words[:2] == ["python3", "reproduce.py"]:
        check_workflow(rest[program == "python3" :], plan)
    elif program == "wandb":
        assert rest[0] in ("leet", "sync", "sweep", "agent"), line


def check_workflow(words: list[str], plan: Plan) -> None:
    """Check that the named items, rules and files exist, and that the settings after `--config` are valid."""
    rules = set(re.findall(r"^rule (\w+)", WORKFLOW, re.MULTILINE))
    known = {"x", "test", "-n", "--version", *rules, *plan.items, *(item.paper for item in plan.items.values())}
    options = ("--profile", "--cores", "--snakefile", "--set-resources", "-m", "--forcerun", "--sdm")  # take one value
    while words:
        word, *words = words
        if word == "--config":
            pairs = (pair.split("=", 1) for pair in words)
            values = {key: int(value) if value.isdigit() else value for key, value in pairs}  # as Snakemake reads them
            Setup.read_or_exit({key: value for key, value in values.items() if key != "key"})
            return
        if word in options:
            words = words[1:]
            continue
        assert word in known or (ROOT / word).exists(), word


def test_enough_commands_were_found() -> None:
    assert len(CASES) > 40
    assert {"README.md", "tracking.md", "cluster.md", "install.md"} <= {page for page, _ in CASES}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_links_and_snippets(page: Path) -> None:
    """Linked files and headings exist, Python snippets can be parsed, and paths in inline code exist."""
    text = BLOCK.sub("", page.read_text())
    for target in re.findall(r"\]\(([^)]+)\)", text):
        if target.startswith("http"):
            continue
        name, _, heading = target.partition("#")
        path = (page.parent / name).resolve() if name else page
        assert path.exists(), target
        titles = re.findall(r"^#+ (.*)$", path.read_text(), re.MULTILINE) if heading else []
        assert not heading or heading in [re.sub(r"[^\w -]", "", title).lower().replace(" ", "-") for title in titles]
    for snippet in blocks(page, "python"):
        ast.parse(snippet)
    for path in re.findall(r"`((?:src|configs|docs|examples|tests|workflow|benchmarks|profiles)/[\w./-]+\w)`", text):
        assert (ROOT / path).exists(), path


def test_the_readme_is_short() -> None:
    """The README has at most 150 lines and 1000 words.

    The first command and the picture come before the table of claims.
    """
    assert len(README.splitlines()) <= 150
    assert len(README.split()) <= 1000
    places = [
        README.index(text) for text in ("python3 reproduce.py acid_figure_1", "docs/overview.png", "<!-- claims -->")
    ]
    assert places == sorted(places)
    assert places[0] < 1000


def test_what_is_said_of_results_is_current() -> None:
    """Tables and the picture match the shipped results; `unlocked docs --scale reduced --write` updates them."""
    assert docs.stale(Sources(Plan("reduced"), ROOT / "results", ROOT / "paper_figures")) == []


def test_the_first_table_is_of_the_papers_net() -> None:
    """The README's first table is of ResNet-18, with all four methods and the number of workers in its heading."""
    runs = docs.by_method(docs.photographs())
    assert [*runs] == [*docs.ON_THE_RING]
    assert {(net, n) for own in runs.values() for net, n in own[["model.name", "workers"]].itertuples(index=False)} == {
        ("resnet18", 16)
    }


def test_rows_are_quoted_under_their_older_names(tmp_path: Path) -> None:
    """The table of accuracies with BatchNorm is also read if its rows have the names of older versions."""
    older = tmp_path / "reduced" / docs.WITH_OWN_RATES
    older.parent.mkdir(parents=True)
    rows = ["AR-SGD", "baseline, 1 com/∇", "baseline, 2 com/∇", "A²CiD², c = 1"]
    lines = [f'"{row}",64,0.{digit},0.01' for digit, row in enumerate(rows, 1)]
    older.write_text("\n".join(["row,workers,average,average_deviation", *lines]), encoding="utf-8")
    table = docs.with_own_rates(Sources(Plan("reduced"), tmp_path, tmp_path))
    assert re.findall(r"(\S+) ± 1.0", table.replace("|", " ")) == ["10.0", "20.0", "30.0", "40.0"]


def test_what_is_stale_is_found(tmp_path: Path) -> None:
    """After a change of the verdicts, the pages that show them, the checksums and the picture are reported as stale."""
    sources = Sources(Plan("reduced"), ROOT / "results", ROOT / "paper_figures")
    verdicts = sources.verdicts.read_text().replace("supported", "not run")
    for name in ("claims/verdicts.csv", "runs.csv", *docs.TABLES):
        path = tmp_path / "reduced" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes((ROOT / "paper_figures" / "reduced" / name).read_bytes())
    (tmp_path / "reduced" / "claims" / "verdicts.csv").write_text(verdicts)
    changed = Sources(sources.plan, sources.results, tmp_path)
    assert [path.name for path in docs.stale(changed)] == ["SHA256SUMS", "README.md", "verdicts.md", "overview.png"]


@pytest.mark.long
def test_the_notebook(monkeypatch: pytest.MonkeyPatch) -> None:
    """The notebook's cells, executed in order, draw both figures. Its display is replaced, so Jupyter is not needed."""
    shown: list[str] = []
    parent = ModuleType("IPython")
    display = ModuleType("IPython.display")
    vars(parent).update(version_info=(8, 24))  # read by matplotlib
    vars(display).update(Image=Path, Markdown=str, display=lambda path: shown.append(path.suffix))
    monkeypatch.setitem(sys.modules, "IPython", parent)
    monkeypatch.setitem(sys.modules, "IPython.display", display)
    monkeypatch.chdir(ROOT)
    notebook = json.loads((ROOT / "notebooks" / "one_figure_of_each_paper.ipynb").read_text())
    names: dict[str, object] = {"__name__": "notebook"}
    for cell in notebook["cells"]:
        if cell["cell_type"] == "code":
            exec(compile("".join(cell["source"]), "notebook", "exec"), names)
    assert shown == [".png", ".png"]
    assert all(path.stat().st_size > 10_000 for path in names["acid"] if path.suffix == ".png")
    assert not any(cell.get("outputs") for cell in notebook["cells"])  # the notebook is committed without outputs


def test_images(tmp_path: Path) -> None:
    """Docker and Apptainer images can create the environment and run the README's command.

    The Dockerfile copies the files that the environment needs before it creates it, the command that creates it works
    with these files alone, and the images' Python is new enough.
    """
    text = (ROOT / "Dockerfile").read_text()
    for line in re.findall(r"^COPY (.*) \S+$", text.split("RUN python3")[0], re.MULTILINE):
        for name in line.split():
            copy = shutil.copytree if (ROOT / name).is_dir() else shutil.copy
            copy(ROOT / name, tmp_path / name)
    for name in ("requirements.lock", "pyproject.toml", "README.md", "src/unlocked/__init__.py"):
        assert (tmp_path / name).is_file()
    (make,) = re.findall(r'^RUN python3 -c "(.*)"$', text, re.MULTILINE)
    assert f'python3 -c "{make}"' in (ROOT / "unlocked.def").read_text()
    stamp = "import reproduce; reproduce.VENV.mkdir(); reproduce.PYTHON = reproduce.ROOT / 'reproduce.py'; "
    stamp += "reproduce.STAMP.write_text(reproduce.wanted()); "  # as if the environment existed already
    subprocess.run([sys.executable, "-c", stamp + make], cwd=tmp_path, check=True)
    assert re.search(r"^FROM python:3\.1[1-9]-slim$", text, re.MULTILINE)
    assert 'ENTRYPOINT ["python3", "reproduce.py"]' in text
    definition = (ROOT / "unlocked.def").read_text()
    assert re.search(r"^From: python:3\.1[1-9]-slim$", definition, re.MULTILINE)
    assert 'exec unlocked reproduce "$@"' in definition


def test_versions_agree() -> None:
    """The package, CITATION.cff and the newest changelog entry name the same version.

    The formatters have the same versions in the pre-commit hooks and in requirements.lock.
    """
    from unlocked import __version__

    hooks = dict(re.findall(r"/(ruff|snakefmt)\S*\n +rev: v(\S+)", (ROOT / ".pre-commit-config.yaml").read_text()))
    assert hooks == dict(re.findall(r"^(ruff|snakefmt)==(\S+)", (ROOT / "requirements.lock").read_text(), re.MULTILINE))
    assert re.search(rf"^version: {re.escape(__version__)}$", (ROOT / "CITATION.cff").read_text(), re.MULTILINE)
    assert re.search(r"^## (\S+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE).group(1) == __version__
