"""Hooks of `mkdocs build`: the manual links to results and examples outside it, so the site gets copies of them."""

import re
from pathlib import Path

from mkdocs.structure.files import File

LINKED = re.compile(r"\.\./((?:paper_figures|benchmarks|examples|notebooks)/[\w/.]+)")


def on_files(files, config):
    """Add the files that pages link to."""
    docs = Path(config.docs_dir)
    for name in sorted({name for page in docs.glob("*.md") for name in LINKED.findall(page.read_text("utf-8"))}):
        files.append(File(name, str(docs.parent), config.site_dir, config.use_directory_urls))
    return files


def on_page_markdown(markdown, **_):
    """Let links point to the copies. Pictures need no change, as each page has a folder of its own."""
    return re.sub(r"]\(\.\./(paper_figures|benchmarks|examples|notebooks)/", r"](\1/", markdown)
