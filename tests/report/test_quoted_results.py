"""Tests that README, manual, gallery, HTML page and W&B show the means and verdicts of the shipped tables."""

import html as markup
import re
import shutil
from dataclasses import replace
from pathlib import Path
from urllib.parse import unquote

import pandas as pd
import pytest

from scales import read_plan
from unlocked.analysis import claims
from unlocked.errors import DataError
from unlocked.papers import PAPERS
from unlocked.planning.config import ROOT
from unlocked.report import _full_size, docs, docs_blocks, gallery, headline, html, html_images
from unlocked.report.sources import FIGURES, Sources, show
from unlocked.tracking import reports

README = (ROOT / "README.md").read_text()


def read_page(name):
    return (ROOT / "docs" / name).read_text().replace("\N{NO-BREAK SPACE}", " ")


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    return Sources(read_plan("photographs"), tmp_path_factory.mktemp("nothing"), FIGURES)


@pytest.fixture(scope="module")
def page(sources):
    """The HTML page of this scale alone, without the pictures, which take seconds."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Sources, "beside", lambda own: [own])
        patch.setattr(html_images, "with_few_colors", lambda image: image)
        patch.setattr(html_images, "encoded", lambda _: "")
        patch.setattr(html_images, "cuts", lambda grey: ([], len(grey)))
        return markup.unescape(html.render(sources))


@pytest.fixture(scope="module")
def verdicts(sources):
    return pd.read_csv(sources.verdicts).drop_duplicates("id").set_index("id")


def test_what_is_quoted_is_current(sources):
    """`unlocked docs --write` updates it."""
    assert docs.list_stale(sources) == []


MEANS = [  # row of the manual; the shipped table with the same runs, and its row and column
    ("all-reduce", "acid_table_4", "all-reduce", "n = 64, ours"),
    ("asynchronous baseline", "acid_table_4", "async. baseline, ring", "n = 64, ours"),
    ("A²CiD²", "acid_table_4", "A²CiD², ring", "n = 64, ours"),
    ("backpropagation", "forward_gradient_table_3", "backpropagation", "CIFAR-10, weights, ours"),
    ("local guess, weights", "forward_gradient_table_3", "local guess, cnn", "CIFAR-10, weights, ours"),
]


@pytest.mark.parametrize(("label", "name", "row", "column"), MEANS)
def test_one_mean_everywhere(sources, page, label, name, row, column):
    item = sources.plan.item(name)
    table = show(item, sources)["table"]
    (cells,) = (cells for cells in table.rows if cells[0] == row)
    mean = cells[table.columns.index(column)]
    assert re.fullmatch(r"\d+\.\d ± \d\.\d", mean)
    if item.config.label:  # the gallery quotes the papers' own tables
        assert re.search(rf"\n\|{row}\|.*{mean}<br>", read_page("gallery.md"))
        before = 2 if item.paper == "acid" else 0  # the columns of 16 workers
        assert re.search(rf"\n\|{label}\|([^|]*\|){{{before}}}{mean}\|", read_page("results.md"))
    assert re.search(
        rf'<th scope="row">{row}</th>.*>{mean}<', page.partition(f'id="{name}"')[2].partition("</table>")[0]
    )
    assert re.search(rf"\| {row} .* {mean} \|", reports.section(item, sources, reports.NOWHERE)[1].text)


def test_the_run_at_full_size_is_the_same_everywhere(sources, page):
    text = _full_size.load_full_size().describe()
    in_wandb = reports._show_full_size("forward_gradient", sources, reports.NOWHERE)[1].text
    assert all(text in place for place in (README, read_page("gallery.md"), read_page("results.md"), page, in_wandb))


def test_one_verdict_everywhere(sources, page, verdicts):
    table = sources.verdicts.with_suffix(".md").read_text()
    in_wandb = reports.finding(claims.read(sources.verdicts))
    manual = read_page("verdicts.md")
    for name, claim in verdicts.iterrows():
        verdict = claim["claim_verdict"]
        assert re.search(rf"\n\| {name} .*\| {verdict} +\|[^|]*\|\n", table), name
        assert re.search(rf"\n\|\*\*{name}\*\* .*\|{verdict}(<br>[^|]*)?\|[^|]*\|\n", manual), name
        assert re.search(rf"\n\| {name}: .*\| {verdict} +\|(\n|$)", in_wandb), name
        entry = page.partition(f'id="claim-{name}"')[2].partition('"name">photographs<')[2]
        assert re.search(r'class="badge[^>]*>([^<]*)', entry)[1] == verdict, name


def test_the_readme_calls_reproduced_what_is_supported(verdicts):
    theirs = verdicts[verdicts["kind"] == "published"]
    assert {*theirs.index} == {*docs_blocks.TOPICS}
    for words, refusals in (("reproduced", ["supported"]), ("**not reproduced", ["not supported", "no difference"])):
        named = {name for name, topic in docs_blocks.TOPICS.items() if f"|{topic}|{words}" in README}
        assert named == {*theirs.index[theirs["claim_verdict"].isin(refusals)]} - {"A5", "A13", "A14"}  # untrained


def test_a_changed_result_is_found(sources, tmp_path):
    """Each file that shows a changed accuracy is out of date, and no other."""
    (tmp_path / "partial").symlink_to(FIGURES / "partial")
    shutil.copytree(FIGURES / "photographs", tmp_path / "photographs", copy_function=lambda a, b: Path(b).symlink_to(a))
    runs = pd.read_csv(sources.table_of_runs, index_col="run", dtype=str)
    runs.loc[headline.compare_acid(sources, 64)["A²CiD²"].runs[0].id, "test_accuracy"] = "0.5"
    (tmp_path / "photographs" / "runs.csv").unlink()
    runs.to_csv(tmp_path / "photographs" / "runs.csv")
    stale = docs.list_stale(replace(sources, figures=tmp_path))
    assert [path.name for path in stale] == ["SHA256SUMS", "results.md"]


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("<!-- cost photographs -->\n<!-- end cost -->", "is no marker"),
        ("<!-- costs photographs -->\n", "lacks its <!-- end"),
        ("<!-- costs large -->\n<!-- end costs -->", "lack what <!-- costs large --> quotes"),
    ],
)
def test_wrong_markers(sources, text, told):
    with pytest.raises(DataError, match=told):
        docs.fill_passages(text, {"photographs": sources})


def test_the_gallery_has_all_numbered_items_in_order(sources):
    theirs, ours = read_page("gallery.md").split("\n## Beyond the papers")
    counts = {"acid": (6, 7), "forward_gradient": (12, 9)}
    names = [
        f"{paper}_{kind}_{number + 1}"
        for paper in PAPERS
        for kind, count in zip(("table", "figure"), counts[paper], strict=True)
        for number in range(count)
    ]
    assert re.findall(r"\n`python3 reproduce.py (\w+) --config scale=photographs`", theirs) == names
    for section in theirs.split("\n### ")[1:]:
        assert any(mark in section for mark in ("\n|---|", "<img", "**Not run at this scale.**")), section
    others = {item.name for paper in PAPERS for item in sources.items(paper)} - {*names}
    assert {*re.findall(r"\|`(\w+)`\|", ours)} == others


def test_a_gallery_in_another_folder_finds_its_files(sources, tmp_path):
    out = gallery.write_gallery(sources, tmp_path / "a folder" / "gallery.md")
    pictures = re.findall(r'<img src="([^"]+)"', out.read_text())
    assert pictures
    assert all((out.parent / unquote(name)).is_file() for name in pictures)
