name: tests
on:
  push:
  pull_request:
permissions:
  contents: read
jobs:
  format:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with: { python-version-file: .python-version }
      - run: pip install $(grep -E '^(black|ruff|snakefmt)==' requirements.lock)
      - run: ruff check && ruff format --check
      - run: snakefmt --check Snakefile workflow

  docs:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with: { python-version-file: .python-version }
      - run: pip install "mkdocs-material>=9.8"
      - name: documentation site; broken links are errors
        run: mkdocs build --strict
      - uses: actions/upload-artifact@v4
        with: { name: site, path: build/site }

  tests:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with: { python-version-file: .python-version }
      - name: all tests except the long ones
        run: .ci/run
      - name: long tests except those that need Slurm
        run: python3 reproduce.py test -m "long and not slurm"

  macos:
    runs-on: macos-15
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with: { python-version-file: .python-version }
      - run: .ci/run

  conda:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
        with: { environment-file: environment.yml }
      - name: a figure, and runs with one process per worker, with conda-forge's Python
        shell: bash -el {0}
        run: pip install --no-deps -e . && snakemake --cores all acid_figure_1 acid_engines

  quick:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with: { python-version-file: .python-version }
      - uses: actions/setup-node@v4
        with: { node-version: 26 }
      - name: all tables and figures at the quick scale, and the report
        run: |
          python3 reproduce.py
          python3 reproduce.py report
      - name: accessibility of the report (WCAG AA)
        run: npm install --no-save axe-core puppeteer-core && node tests/report/contrast.js results/quick/report.html
      - name: compile all tables with LaTeX
        run: |
          sudo apt-get update
          sudo apt-get install -y --no-install-recommends texlive-latex-base texlive-latex-recommended texlive-latex-extra
          python3 reproduce.py test tests/items/test_latex.py
      - uses: actions/upload-artifact@v4
        with:
          name: quick
          path: |
            paper_figures/quick
            results/quick/report.html

  slurm:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with: { python-version-file: .python-version }
      - run: sudo tests/slurm/one_node.sh install
      - name: check whether Slurm can be started
        id: slurm
        run: |
          if reason=$(sudo tests/slurm/one_node.sh check); then
              echo "here=yes" >> "$GITHUB_OUTPUT"
          else
              echo "here=no" >> "$GITHUB_OUTPUT"
              echo "::warning::the workflow was not tested with Slurm: $reason"
          fi
      - name: tests of the workflow with Slurm
        if: steps.slurm.outputs.here == 'yes'
        run: sudo --preserve-env=PATH env "PATH=$PATH" python3 reproduce.py test -m slurm -rs
