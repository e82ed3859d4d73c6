"""Tests the README, the docs and the notebook: that their commands, links and code work."""

import ast
import contextlib
import functools
import html
import json
import os
import pty
import re
import shlex
import shutil
import subprocess
import sys
import termios
import venv
from pathlib import Path
from types import ModuleType

import pytest
from PIL import Image
from snakemake.cli import parse_args, parse_config

import flow
from fakes import wandb_server
from unlocked import cli
from unlocked.planning.config import ROOT
from unlocked.workflow.check import plan_check
from unlocked.workflow.choice import choose_work
from unlocked.workflow.reproduce import complete_arguments
from unlocked.workflow.setup import read_setup

PAGES = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", *sorted((ROOT / "docs").glob("*.md"))]
README = (ROOT / "README.md").read_text()
BLOCK = re.compile(r"^ *```(\w*)\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
PROGRAM = re.compile(r"(?:\.venv/bin/)?(unlocked|snakemake|wandb|pre-commit|pip)|python3 reproduce\.py")
EXAMPLES = {"ID": "x", "TARGET": "x", "KEY=VALUE": "a=b", "FILE": "f", "NAME": "x", "CONFIG...": "f", "CONFIG": "f"}


def blocks(page: Path, *languages: str) -> list[str]:
    """Return the code blocks of a page that are in one of these languages; "" stands for blocks without a language."""
    return [text for language, text in BLOCK.findall(page.read_text()) if language in languages]


def commands(page: Path) -> list[str]:
    """Return a page's commands: lines of shell blocks without comments, and inline code that starts like a command."""
    lines = [line.strip() for text in blocks(page, "", "bash") for line in text.replace("\\\n", " ").splitlines()]
    lines += [text.replace("\n", " ") for text in re.findall(r"`([^`]+)`", BLOCK.sub("", page.read_text()))]
    parts = [part.split(" #")[0].split("|")[0].strip(" &") for line in lines for part in line.split("&&")]
    parts = [re.sub(r"^(\w+=\S+ )+", "", part) for part in parts]
    return [part for part in parts if " " in part and PROGRAM.match(part)]


CASES = {line: page.name for page in PAGES if page.name != "gallery.md" for line in commands(page)}


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """A folder with the plugins, the sheet and the images of the manual's examples."""
    folder = tmp_path_factory.mktemp("manual")
    shutil.copytree(ROOT / "examples", folder / "examples")
    for plugin in (ROOT / "examples").glob("my_*.py"):
        shutil.copy(plugin, folder)
    (folder / "mine.csv").write_text(*blocks(ROOT / "docs" / "sheets.md", "csv"))
    for number in range(400):
        path = folder / "data" / "pets" / f"class{number % 2}" / f"{number}.png"
        path.parent.mkdir(parents=True, exist_ok=True)
        Image.new("RGB", (8, 8), (number % 256, number // 256, 0)).save(path)
    return folder


@pytest.mark.parametrize("is_dry_run", [False, pytest.param(True, marks=pytest.mark.long)])
@pytest.mark.parametrize("line", CASES)
def test_commands(line, is_dry_run, folder):
    """The options of every documented command exist, and every call of the workflow can be planned.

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
    elif words[:2] == ["python3", "reproduce.py"] and cli.insert_reproduce(rest[1:]) == rest[1:]:
        cli.parser().parse_args(rest[1:])
    elif program == "snakemake" or words[:2] == ["python3", "reproduce.py"]:
        plan_call(rest[program == "python3" :], folder, is_dry_run)
    elif program == "wandb":
        assert rest[0] in ("leet", "sync", "sweep", "agent"), line


def plan_call(words, folder, is_dry_run=True):
    """Plan a call, by Snakemake or in this process, unless one with these targets and settings has been planned."""
    if words[:1] in (["test"], ["x"]) or {"--version", "--help", "key=value", "-s"} & {*words}:
        return
    words = [str(ROOT / word) if word.startswith("profiles/") else word for word in words if word not in ("x", "-n")]
    if "--sdm" in words:  # which would ask for conda
        del words[words.index("--sdm") :]
    if "--cores" in words:
        del words[words.index("--cores") : words.index("--cores") + 2]
    (run_dry if is_dry_run else choose_runs)(tuple(words), folder)


@functools.cache
def choose_runs(words, folder):
    _, parsed = parse_args(complete_arguments(words))
    settings = parse_config(parsed.config) if parsed.config else {}
    if "plugins" in settings or "study" in settings:  # they would stay registered in this process
        return run_dry(words, folder)
    with contextlib.chdir(folder):
        if "check" in parsed.targets:
            return plan_check(settings, cores=2)
        return choose_work(read_setup(settings), parsed.targets)


@functools.cache
def run_dry(words, folder):
    done = flow.finish(
        [sys.executable, "-m", "unlocked", "reproduce", "-n", "-q", "rules", "--nocolor", *words], folder
    )
    assert done.returncode == 0, done.stderr + done.stdout[-1000:]


@pytest.mark.slow
@pytest.mark.long
def test_the_commands_of_the_page_and_the_gallery(tmp_path, folder):
    """One dry run for all targets that have the same settings."""
    page = tmp_path / "report.html"
    assert cli.main(["report", "--scale", "photographs", "--out", str(page)]) == 0
    text = html.unescape(page.read_text()) + (ROOT / "docs" / "gallery.md").read_text()
    calls = {}
    selections = {}
    for line in re.findall(r"python3 reproduce\.py ([^<`\n]*)", text):
        if cells := re.match(r"(--config scale=\w+) cells='(.*)'( again=true)?", line):
            selections.setdefault(cells[1] + (cells[3] or ""), []).append(cells[2])
        elif cli.insert_reproduce(words := shlex.split(line)) == words:
            cli.parser().parse_args(words)
        else:
            targets, _, settings = line.partition("--config")
            calls.setdefault((settings, "check" in words), set()).update({*targets.split()} - {"TARGET"})
    assert calls
    assert selections
    for settings, cells in selections.items():
        plan_call([*settings.split(), f"cells={';'.join(cells[::25])}"], folder)
    for (settings, _), targets in calls.items():
        plan_call([*targets, "--config", *shlex.split(settings)], folder)


def test_enough_commands_were_found() -> None:
    assert len(CASES) > 40
    assert {"README.md", "tracking.md", "cluster.md", "install.md"} <= {*CASES.values()}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_links_and_snippets(page: Path) -> None:
    """Linked files and headings exist, Python snippets can be parsed, and paths in inline code exist."""
    text = BLOCK.sub("", page.read_text())
    for target in [*re.findall(r"\]\(([^)]+)\)", text), *re.findall(r'<img src="([^"]+)"', text)]:
        if target.startswith("http"):
            continue
        name, _, heading = target.partition("#")
        path = (page.parent / name).resolve() if name else page
        assert path.exists(), target
        titles = re.findall(r"^#+ (.*)$", path.read_text(), re.MULTILINE) if heading else []
        anchors = [re.sub(r"[^\w -]", "", title).lower().replace(" ", "-") for title in titles]
        assert not heading or heading in anchors or f'<a id="{heading}">' in path.read_text(), target
    for snippet in blocks(page, "python"):
        ast.parse(snippet)
    for word in " ".join(re.findall(r"`([^`]+)`", text)).split():
        if re.fullmatch(r"(src|configs|docs|examples|tests|workflow|benchmarks|profiles)/[\w./-]+\w", word):
            assert (ROOT / word).exists(), word


def test_the_readme_is_short() -> None:
    text = re.sub(r"\]\([^)]*\)|<[^>]*>", " ", BLOCK.sub("", README))
    assert len(re.findall(r"\w[^\s|]*", text)) <= 800


def test_the_index_links_every_page() -> None:
    index = (ROOT / "docs" / "index.md").read_text()
    assert "(docs/index.md)" in README
    assert all(f"({page.name})" in index for page in PAGES[2:] if page.name != "index.md")


def test_the_readme_trains_with_forward_gradients() -> None:
    """The README's other snippet is run by the tests of gossip."""
    import torch

    (snippet,) = (text for text in blocks(ROOT / "README.md", "python") if "ForwardGradient" in text)
    model = torch.nn.Sequential(*(torch.nn.Linear(10, 10) for _ in range(10)))
    exec(snippet, {"model": model, "images": torch.randn(4, 10), "labels": torch.arange(4)})
    assert all(parameter.grad is not None for parameter in model.parameters())


def watch_terminal(line, wanted, **options):
    """Run a command in a terminal until it shows a text, and quit it by `q`."""
    screen, terminal = pty.openpty()
    termios.tcsetwinsize(terminal, (60, 200))
    process = subprocess.Popen(line, shell=True, stdin=terminal, stdout=terminal, stderr=terminal, **options)
    os.close(terminal)
    shown = b""
    while wanted not in shown:
        shown += os.read(screen, 2**16)  # fails if the command has ended
    os.write(screen, b"q")
    with contextlib.suppress(OSError):
        while os.read(screen, 2**16):
            pass
    assert process.wait() == 0


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("main_job", ["dry", "whole"])
def test_the_commands_of_the_readme_in_their_order(main_job: str, tmp_path: Path) -> None:
    """They run in a clone of the last commit.

    `python3` has no packages, like a new user's. The clone uses the environment of this test instead of a new one, runs
    one test instead of all, installs the package into a folder, and uploads to a fake W&B. Commands that need CIFAR-10
    only list their jobs, and so does the main job if it is `dry`.
    """
    shown = (line.partition("#")[0].strip() for text in blocks(ROOT / "README.md", "") for line in text.splitlines())
    first, *lines = filter(None, shown)
    assert "pip install ." in commands(ROOT / "README.md")
    lines = [*(part.strip() for line in lines for part in line.split("&&")), "pip install ."]
    subprocess.run(first.replace("<this repository>", shlex.quote(str(ROOT))), shell=True, cwd=tmp_path, check=True)
    clone = tmp_path / "unlocked"
    (clone / ".venv" / "bin").mkdir(parents=True)
    for name in ("python", "snakemake", "unlocked", "wandb"):
        program = shlex.join([sys.executable, *(["-m", name] if name != "python" else [])])
        (clone / ".venv" / "bin" / name).write_text(f'#!/bin/sh\nexec {program} "$@"\n')
        (clone / ".venv" / "bin" / name).chmod(0o755)
    stamp = "import reproduce; reproduce.STAMP.write_text(reproduce.wanted())"
    subprocess.run([sys.executable, "-c", stamp], cwd=clone, check=True)
    more = {
        **dict.fromkeys(["python3 reproduce.py", ".venv/bin/snakemake --cores 2"], " -n" * (main_job == "dry")),
        **{line: " -n" for line in lines if line.endswith("check") or "device=cuda" in line},
        "python3 reproduce.py test": " -n 0 tests/test_docs.py::test_versions_agree",
        "pip install .": " --no-deps --no-build-isolation --no-index --target installed",
    }
    venv.create(tmp_path / "bare", symlinks=True)
    folders = [tmp_path / "bare" / "bin", Path(sys.executable).parent, os.environ["PATH"]]
    environment = flow.environment(clone, PATH=os.pathsep.join(map(str, folders)), HOME=str(tmp_path))
    with wandb_server() as (address, project):
        environment |= {"WANDB_BASE_URL": address, "WANDB_API_KEY": "k" * 40, "WANDB_ERROR_REPORTING": "false"}
        for line in lines:
            if "leet" in line:
                watch_terminal(line, b"test_accuracy", cwd=clone, env=environment | {"TERM": "xterm-256color"})
                continue
            done = subprocess.run(
                line + more.get(line, ""), shell=True, cwd=clone, env=environment, capture_output=True
            )
            assert done.returncode == 0, (line, done.stdout.decode()[-2000:], done.stderr.decode()[-2000:])
    assert any("bfloat16" in (run.get("notes") or "") for run in project.runs.values())
    made = ["paper_figures/quick/acid/figure_1.png", "results/photographs/report.html", "installed/unlocked/gossip"]
    for name in [*made, *["paper_figures/quick/runs.csv"] * (main_job == "whole")]:
        assert (clone / name).exists(), name
    changed = subprocess.check_output(["git", "diff", "--name-only", "--", "*.csv", "docs"], cwd=clone, text=True)
    assert not changed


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
    """The command that creates the images' environment works with the files that the Dockerfile has copied by then."""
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


def test_versions_agree() -> None:
    """The package, CITATION.cff and the newest changelog entry name the same version.

    The formatters have the same versions in the pre-commit hooks and in requirements.lock.
    """
    from unlocked import __version__

    hooks = dict(re.findall(r"/(ruff|snakefmt)\S*\n +rev: v(\S+)", (ROOT / ".pre-commit-config.yaml").read_text()))
    assert hooks == dict(re.findall(r"^(ruff|snakefmt)==(\S+)", (ROOT / "requirements.lock").read_text(), re.MULTILINE))
    assert re.search(rf"^version: {re.escape(__version__)}$", (ROOT / "CITATION.cff").read_text(), re.MULTILINE)
    assert re.search(r"^## (\S+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE).group(1) == __version__
