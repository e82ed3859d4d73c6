"""Copies files that are not Python modules into the wheel, to `unlocked/shipped/`. See pyproject.toml for all else."""

import shutil
from pathlib import Path

from setuptools import setup
from setuptools.command.build_py import build_py

CARRIED = (
    "Snakefile",
    "README.md",
    "environment.yml",
    "requirements.lock",
    "benchmarks/*.py",
    "configs/**/*",
    "docs/*",
    "paper_figures/SHA256SUMS",
    "paper_figures/photographs/**/*",
    "paper_figures/partial/**/*",
    "profiles/**/*",
    "workflow/**/*",
)


class BuildWithFiles(build_py):
    """Build step that adds the files `CARRIED`, which `unlocked._utils.paths` then finds in the installed package.

    An editable installation does not need them, because it reads the files of the checkout.
    """

    def carried(self):
        """Return the paths of the files to copy, relative to the checkout."""
        return sorted(str(path) for like in CARRIED for path in Path().glob(like) if path.is_file())

    def run(self):
        """Build the package from scratch, so that modules deleted since an earlier build are not included."""
        if not self.editable_mode:
            package = Path(self.build_lib, "unlocked")
            shutil.rmtree(package, ignore_errors=True)
            for name in self.carried():
                target = package / "shipped" / name
                self.mkpath(str(target.parent))
                self.copy_file(name, str(target))
        super().run()

    def get_source_files(self):
        """Return the files that a source distribution needs."""
        return [*super().get_source_files(), *self.carried()]


setup(cmdclass={"build_py": BuildWithFiles})
