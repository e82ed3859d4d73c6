"""Tests that README, manual, gallery, HTML page and W&B show the means and verdicts of the shipped tables."""

import html as markup
import re
from collections import Counter
from urllib.parse import unquote

import pytest

from unlocked.analysis import claims
from unlocked.errors import DataError
from unlocked.papers import PAPERS
from unlocked.planning.config import ROOT
from unlocked.report import docs, gallery, html
from unlocked.report.evidence import plan_scale
from unlocked.report.sources import FIGURES, Sources, describe_item
from unlocked.tracking import reports

README = (ROOT / "README.md").read_text()


def read_page(name):
    return (ROOT / "docs" / name).read_text().replace("\N{NO-BREAK SPACE}", " ")


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    folder = tmp_path_factory.mktemp("shipped")  # without the scales that were built in the checkout
    for name in ("partial", "photographs"):
        (folder / name).symlink_to(FIGURES / name)
    return Sources(plan_scale("photographs"), folder / "results", folder)


@pytest.fixture(scope="module")
def page(sources):
    return markup.unescape(html.render(sources))


def test_what_is_quoted_is_current(sources):
    """`unlocked docs --write` updates it."""
    assert docs.list_stale(sources) == []


@pytest.mark.parametrize(
    ("name", "row", "column"),
    [
        ("acid_table_4", "A²CiD², ring", "n = 64, ours"),
        ("forward_gradient_table_3", "local guess, cnn", "CIFAR-10, weights, ours"),
    ],
)
def test_one_mean_everywhere(sources, page, name, row, column):
    item = sources.plan.item(name)
    table = describe_item(item, sources)["table"]
    (cells,) = (cells for cells in table.rows if cells[0] == row)
    mean = cells[table.columns.index(column)]
    assert re.fullmatch(r"\d+\.\d ± \d\.\d", mean)
    assert re.search(rf"\n\|{row}\|.*{mean}<br>", read_page("gallery.md"))
    entry = page.partition(f'id="{name}"')[2].partition('<details class="item"')[0]
    assert f"<span>{mean}</span>" in entry.rpartition(f'<th scope="row">{row}</th>')[2].partition("</tr>")[0]
    assert f"<b>{mean}</b>" in entry  # computed from the runs, beside the published value
    assert re.search(rf"\| {row} .* {mean} \|", reports.make_section(item, sources, reports.NOWHERE)[1].text)


def read_verdicts(markdown):
    """Return sentence, verdict and size by claim, from the tables in a text."""
    rows = re.findall(r"^\|\*\*([A-Z]\d+)\*\* (.*)\|\**(.*?)\**\|(.*)\|.*\|$", markdown, re.MULTILINE)
    return {name: tuple(rest) for name, *rest in rows}


def test_one_verdict_everywhere(sources, page, monkeypatch):
    expected = read_verdicts(read_page("results.md"))
    assert {*expected} == {*sources.plan.claims}
    for paper, start in ((key, f"|{paper.short}|") for key, paper in PAPERS.items()):
        counts = Counter(
            expected[name][1] for name, claim in sources.plan.claims.items() if claim.config.paper == paper
        )
        counted = README.partition(start)[2].partition("|\n")[0].rpartition("|")[2]
        assert {*counted.split(", ")} == {f"{count} {verdict}" for verdict, count in counts.items()}
    monkeypatch.setattr(reports, "make_section", lambda *_: [])  # the curves take seconds
    openings = [report.blocks[1].text for report in reports.define_reports(sources).values()]
    assert read_verdicts("\n".join(openings)) == expected
    rows = re.findall(r"<h3><b>(\w+)</b> (.*)</h3> <span[^>]*>(.*)</span> <small>([^;<]*)", page)
    assert {name: tuple(rest) for name, *rest in rows} == expected


def test_one_table_of_setups_everywhere(sources, page, monkeypatch):
    rows = re.findall(r"^\|\*\*\d+\*\* (.*)\|$", read_page("results.md"), re.MULTILINE)
    assert len(rows) > 1
    monkeypatch.setattr(reports, "make_section", lambda *_: [])
    texts = (getattr(block, "text", "") for block in reports.define_reports(sources)["acid"].blocks)
    in_report = "".join(map(str, texts)).replace("\N{NO-BREAK SPACE}", " ")
    assert all(row in in_report for row in rows)
    table = page.partition('id="ring-setups"')[2].partition("</table>")[0]
    assert "|".join(re.findall(r"(?:</b> |<td[^>]*>)([^<]*)", table)) == "|".join(rows)


def test_a_changed_verdict_is_found(sources, monkeypatch):
    """Each file that shows it is out of date, and no other."""
    monkeypatch.setattr(claims, "combine_verdicts", lambda _: claims.INCONCLUSIVE)
    stale = docs.list_stale(sources)
    assert [path.name for path in stale] == ["README.md", "results.md"]


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("<!-- cost photographs -->\n<!-- end cost -->", "is no passage"),
        ("<!-- costs photographs -->\n", "lacks its <!-- end"),
        ("<!-- costs large -->\n<!-- end costs -->", "is no passage"),
    ],
)
def test_wrong_markers(sources, text, told):
    with pytest.raises(DataError, match=told):
        docs.fill_passages(text, scales={"photographs": sources}, cost_by_kind=lambda scale: scale.plan)


def test_the_gallery_has_all_numbered_items_in_order(sources):
    theirs, ours = read_page("gallery.md").split("\n## Beyond the papers")
    counts = {"acid": (6, 7), "forward_gradient": (12, 9)}
    names = [
        f"{paper}_{kind}_{number + 1}"
        for paper in PAPERS
        for kind, count in zip(("table", "figure"), counts[paper], strict=True)
        for number in range(count)
    ]
    assert re.findall(r"\n`(\w+)`: ", theirs) == names
    for section in theirs.split("\n### ")[1:]:
        assert any(mark in section for mark in ("\n|---|", "<img", "**Not run at this scale.**")), section
    others = {item.name for paper in PAPERS for item in sources.items(paper)} - {*names}
    assert {*re.findall(r"\|`(\w+)`\|", ours)} == others


def test_a_gallery_in_another_folder_finds_its_files(sources, tmp_path):
    out = gallery.write_gallery(sources, tmp_path / "a folder" / "gallery.md")
    pictures = re.findall(r'<img src="([^"]+)"', out.read_text())
    assert pictures
    assert all((out.parent / unquote(name)).is_file() for name in pictures)
