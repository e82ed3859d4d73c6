"""Install and run everything with one command. Needs only Python 3.15 and git.

    python3 reproduce.py                   create .venv from requirements.lock, then build all tables and figures
    python3 reproduce.py acid_figure_5     build one of them, those of a paper (acid, forward_gradient), or the claims
    python3 reproduce.py papers            build only the papers' numbered tables and figures
    python3 reproduce.py cells acid_table_4     list published values, ours, and the command that trains them
    python3 reproduce.py report            show all of them on one page, results/quick/report.html
    python3 reproduce.py all --help        list all that can be built
    python3 reproduce.py -n                show what would be done
    python3 reproduce.py --config scale=paper device=cuda       change settings, see docs/settings.md
    python3 reproduce.py test              run the core tests; -m "not long" runs all but the longest
    python3 reproduce.py doctor            run any command of .venv/bin/unlocked, e.g. report --scale photographs

Other arguments are passed on to Snakemake (`.venv/bin/snakemake --help` lists them) or to pytest. All cores are used
unless you add `--cores N`. The environment is created at the first call, and again if requirements.lock or
pyproject.toml has changed. If you move or copy the clone, its environment is adapted.
"""

import hashlib
import os
import platform
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

ROOT = Path(__file__).resolve().parent
VENV = ROOT / ".venv"
PYTHON = VENV / "bin" / "python"
STAMP = VENV / "made-from"
_UNTESTED = VENV / "lacks-test-tools"
_TESTS_ONLY = "\n# Only for tests"  # begins the second part of requirements.lock
INSTALL = (str(PYTHON), "-m", "pip", "--disable-pip-version-check", "install", "--quiet")
# What the wheels of torch in requirements.lock are built for
PYTHON_VERSION = (3, 15)
OLDEST_MACOS = (14, 0)
OLDEST_GLIBC = (2, 28)
_OLDEST_DRIVER = (580, 0)
_OLDEST_GPU = (8, 0) if platform.machine() == "aarch64" else (7, 5)  # compute capability
# The lines by which a script that pip has installed names its Python. The long form is for paths with spaces.
LAUNCHER = re.compile(rb"#!/bin/sh\n'''exec' .*python.*\n' '''\n|#!.*/bin/python.*\n")


def fail(message):
    """Exit with a one-line error message."""
    sys.exit(f"reproduce.py: {message}")


def wanted():
    """Return a text that identifies the environment: a hash of its requirements, and the Python version."""
    content = (ROOT / "requirements.lock").read_bytes() + (ROOT / "pyproject.toml").read_bytes()
    return hashlib.sha256(content).hexdigest() + f" {sys.version_info[0]}.{sys.version_info[1]}"


def pip(*arguments):
    """Run pip inside the environment."""
    if subprocess.run([*INSTALL, *arguments], cwd=ROOT).returncode:
        fail(f"'pip install {' '.join(arguments)}' failed, see above")


def _list_pins(tests):
    """Return the packages of requirements.lock, with or without those that only tests need."""
    lock = (ROOT / "requirements.lock").read_text()
    return re.findall(r"(?m)^[\w.-]+==.*", lock if tests else lock.partition(_TESTS_ONLY)[0])


def _unpack_in_parallel(tests=True):
    """Install NVIDIA's libraries, which are half of all bytes, at the same time as the other packages.

    Errors are ignored: the installation of requirements.lock that follows adds what is missing, or reports them.
    """
    pins = _list_pins(tests)
    nvidia = [pin for pin in pins if pin.startswith("nvidia-")]
    halves = filter(None, (nvidia, [pin for pin in pins if pin not in nvidia]))
    silent = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    for process in [subprocess.Popen([*INSTALL, "--no-compile", "--no-deps", *half], **silent) for half in halves]:
        process.wait()


def _is_older(version, oldest):
    """Return whether a version like `2.17` is older than `oldest`. An unknown version is not."""
    numbers = tuple(map(int, re.findall(r"\d+", version)))
    return bool(numbers) and (*numbers, 0) < oldest


def _unsupported_python():
    """Return a message if this is not the Python of requirements.lock, else None."""
    if sys.version_info[:2] == PYTHON_VERSION and sys.implementation.name == "cpython":
        return None
    needed = "{}.{}".format(*PYTHON_VERSION)
    this = f"{platform.python_implementation()} {sys.version_info[0]}.{sys.version_info[1]}"
    return f"needs CPython {needed}, this is {this}: call `python{needed} reproduce.py`, see docs/install.md"


def _unsupported_system():
    """Return a message if torch has no wheel for this operating system and processor, else None."""
    system = platform.system()
    machine = platform.machine()
    libc, version = platform.libc_ver()
    advice = "use a container, see docs/install.md"
    if system == "Darwin" and machine != "arm64":
        this = "Intel Macs"
        advice = f"on Apple silicon use a Python for arm64; else {advice}"
    elif system == "Darwin":
        this = _is_older(platform.mac_ver()[0], OLDEST_MACOS) and f"macOS before {OLDEST_MACOS[0]}"
    elif system != "Linux" or machine not in ("x86_64", "aarch64") or sys.maxsize < 2**32:
        this = f"{system} on {machine}"
        advice = "it needs 64-bit Linux on x86_64 or aarch64, or a Mac with arm64"
    elif "musl" in f"{libc} {sysconfig.get_config_var('HOST_GNU_TYPE')}":
        this = "Linux with musl, such as Alpine"
    else:
        this = libc == "glibc" and _is_older(version, OLDEST_GLIBC) and "glibc before {}.{}".format(*OLDEST_GLIBC)
    return f"the torch of requirements.lock has no wheel for {this}: {advice}" if this else None


def _unsupported_gpu():
    """Return a message if this machine has NVIDIA GPUs, and the torch of requirements.lock can use none; else None."""
    for fields in ("name,driver_version,compute_cap", "name,driver_version"):  # old drivers know only the second
        try:
            query = ["nvidia-smi", f"--query-gpu={fields}", "--format=csv,noheader"]
            lines = subprocess.run(query, capture_output=True, text=True, timeout=30, check=True).stdout.splitlines()
        except (OSError, subprocess.SubprocessError):
            continue
        problems = [_explain_gpu(*line.split(", ")[:3]) for line in lines if ", " in line]
        if problems and all(problems):
            return f"{problems[0]}: see docs/install.md for what works with it"
        break
    return None


def _explain_gpu(name, driver, capability=""):
    needs = "the torch of requirements.lock needs"
    if _is_older(capability, _OLDEST_GPU):
        return f"{needs} compute capability {_OLDEST_GPU[0]}.{_OLDEST_GPU[1]}, and the {name} has {capability}"
    return _is_older(driver, _OLDEST_DRIVER) and f"{needs} driver {_OLDEST_DRIVER[0]}, and the {name} has {driver}"


def require_machine():
    """Exit with a message where the environment cannot be made. Older Pythons must parse this file to get here."""
    if os.name == "nt":
        fail("needs Linux or macOS; on Windows run it in WSL, which `wsl --install` sets up")
    if line := _unsupported_system() or _unsupported_python():
        fail(line)


def _rewrite(path, content):
    """Replace a file at once, and without changing hard links to it in a copy of the clone."""
    new = path.with_name(f".{path.name}.new")
    new.write_bytes(content)
    shutil.copymode(path, new)
    new.replace(path)


def _follow_move():
    """Adapt .venv if it was made in another folder, whose path is in its scripts and in the link to the package."""
    link = next(VENV.glob("lib/python*/site-packages/__editable__.unlocked*.pth"), None)
    if link is None or not os.access(link.parent, os.W_OK):
        return
    before = Path(os.fsdecode(link.read_bytes().rstrip(b"\n"))).parent
    if os.path.exists(before / ".venv") and VENV.samefile(before / ".venv"):  # also through links and other mounts
        return
    print(f"adapting .venv, which was made in {before}", file=sys.stderr, flush=True)
    launcher = os.fsencode(f"#!/bin/sh\n'''exec' {shlex.quote(str(PYTHON))} \"$0\" \"$@\"\n' '''\n")
    for script in sorted(PYTHON.parent.iterdir()):
        if script.name.lower().startswith("activate"):
            script.unlink()
        elif script.is_file() and not script.is_symlink() and (old := LAUNCHER.match(script.read_bytes())):
            _rewrite(script, launcher + old.string[old.end() :])
    if subprocess.run([str(PYTHON), "-m", "venv", "--without-pip", str(VENV)]).returncode:  # writes `activate` again
        fail("could not adapt .venv to this folder: delete it, and it is made again")
    _rewrite(link, os.fsencode(f"{ROOT / 'src'}\n"))  # last, so that an interrupted call is repeated


def _create_venv():
    """Create an empty .venv with pip. Where Python lacks ensurepip, as on Colab, its own pip installs one."""
    shutil.rmtree(VENV, ignore_errors=True)
    # use the Python outside of any environment, as this one may be in the .venv that was just removed
    python = getattr(sys, "_base_executable", None) or sys.executable
    if not subprocess.run([python, "-m", "venv", str(VENV)], capture_output=True).returncode:
        return
    for words in (["venv", "--clear", "--without-pip", VENV], ["pip", "--python", PYTHON, "install", "--quiet", "pip"]):
        if subprocess.run([python, "-m", *map(str, words)]).returncode:
            fail("could not make a virtual environment; on Debian and Ubuntu: apt-get install python3-venv")


def make_environment(tests=True, needs_gpu=False):
    """Create .venv unless it exists and is up to date; with `tests`, including test tools and frameworks."""
    if STAMP.is_file() and STAMP.read_text() == wanted() and PYTHON.exists():
        _follow_move()
        if tests and _UNTESTED.exists():
            print("adding test tools and frameworks to .venv", flush=True)
            pip("--no-compile", "--no-deps", *_list_pins(True)[len(_list_pins(False)) :])  # leaves another torch alone
            _UNTESTED.unlink()
        return
    if not os.access(ROOT, os.W_OK):
        fail(f"{ROOT} cannot be written, where .venv would be made: copy it, or install it as docs/install.md says")
    if not STAMP.is_file() and any(VENV.glob("*")):
        fail(f"{VENV} was not made by this script, which would replace it: move it away, or call its own `unlocked`")
    if line := _unsupported_gpu():
        (fail if needs_gpu else print)(line)
    print("making .venv from requirements.lock (a few minutes, about 6 GB on Linux)", flush=True)
    try:
        _create_venv()
    finally:
        if VENV.is_dir():
            STAMP.write_text("unfinished")  # so that the next call may replace it
    _unpack_in_parallel(tests)
    (pins := VENV / "requirements.txt").write_text("\n".join(_list_pins(tests)))
    pip("--no-compile", "-r", str(pins))  # saves two minutes; Python compiles modules when it imports them
    pip("--no-deps", "--no-build-isolation", "-e", ".")
    if not tests:
        _UNTESTED.touch()
    STAMP.write_text(wanted())


def command(arguments):
    """Return the module to run (pytest or `unlocked`) and its arguments."""
    if arguments[:1] == ["test"]:
        # One process per core. Tests of the same file share trained runs, so they stay in one process. Files are run in
        # the order defined in tests/conftest.py.
        selects = any(
            word.startswith(("-m", "-k")) or (ROOT / word.partition("::")[0]).exists() for word in arguments[1:]
        )
        tier = [] if selects else ["-m", "core and not long"]
        return ["pytest", "-n", "logical", "--dist", "loadfile", "--no-loadscope-reorder", *tier, *arguments[1:]]
    from unlocked.cli import insert_reproduce

    return ["unlocked", *insert_reproduce(arguments)]


def main():
    """Create the environment, then replace this process by the command."""
    require_machine()
    sys.path.insert(0, str(ROOT / "src"))  # for modules that need no installed packages
    if sys.argv[1:] in (["-h"], ["--help"]):
        print(__doc__)
        return
    module, *arguments = command(sys.argv[1:])
    is_here = not any(word.startswith(("--profile", "--executor")) for word in arguments)  # not a cluster's GPUs
    make_environment(module == "pytest", is_here and any(word.startswith("device=cuda") for word in arguments))
    os.chdir(ROOT)
    from unlocked._utils import paths

    paths.find_home()
    # so that the environment's snakemake, wandb and unlocked are found first
    os.environ["PATH"] = f"{PYTHON.parent}{os.pathsep}{os.environ.get('PATH', '')}"
    # this clone's code, even if .venv belongs to another one or cannot be adapted
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [str(ROOT / "src"), os.environ.get("PYTHONPATH")]))
    os.environ["MPLBACKEND"] = "agg"  # a notebook passes on its own, which .venv lacks
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # else each process would compile every module again
    os.execv(PYTHON, [str(PYTHON), "-m", module, *arguments])


if __name__ == "__main__":
    main()
