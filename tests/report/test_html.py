"""Tests the HTML report on fake results: it shows everything that was planned, in one file that loads nothing else."""

from __future__ import annotations

import base64
import hashlib
import json
import re
import shutil
import subprocess
from html import escape, unescape
from html.parser import HTMLParser
from pathlib import Path

import pytest

from fakes import BUILT, SMALL, fake_sources
from unlocked import cli
from unlocked._utils.units import human_bytes, plural
from unlocked.analysis import claims
from unlocked.errors import DataError
from unlocked.papers import PAPERS
from unlocked.planning.plan import CLAIMS, Plan
from unlocked.report import html as report
from unlocked.report.sources import FIGURES, Sources, show
from unlocked.settings import flatten
from unlocked.tracking.logger import group_of

CHROMIUM = next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)


@pytest.fixture(scope="module")
def sources(tmp_path_factory: pytest.TempPathFactory) -> Sources:
    return fake_sources(tmp_path_factory.mktemp("report"))


@pytest.fixture(scope="module")
def page(sources: Sources) -> str:
    out = report.write(sources, sources.results / "quick" / "report.html")
    assert [path.name for path in out.parent.iterdir() if path.is_file()] == ["report.html"]
    return out.read_text(encoding="utf-8")


class Reader(HTMLParser):
    """Collects the tags of a page with their attributes, and its text outside of style sheets and scripts."""

    def __init__(self, page: str) -> None:
        super().__init__()
        self.tags: list[tuple[str, dict[str, str | None]]] = []
        self.words: list[str] = []
        self.feed(page)
        self.text = " ".join(" ".join(self.words).split())

    def handle_starttag(self, tag: str, attributes: list[tuple[str, str | None]]) -> None:
        self.tags.append((tag, dict(attributes)))

    def handle_data(self, data: str) -> None:
        if self.tags and self.tags[-1][0] not in ("style", "script"):
            self.words.append(data)

    def values(self, attribute: str, tag: str | None = None) -> list[str]:
        return [str(own[attribute]) for name, own in self.tags if attribute in own and tag in (None, name)]


@pytest.fixture(scope="module")
def read(page: str) -> Reader:
    return Reader(page)


def test_every_item_and_claim_is_there(sources: Sources, read: Reader) -> None:
    """Each figure and table has a folded section with its title, caption and command, and all links have a target."""
    ids = read.values("id")
    links = read.values("href", "a")
    assert {item.name for item in sources.plan.items.values()} <= set(read.values("id", "details"))
    assert len(ids) == len(set(ids))
    for item in sources.plan.items.values():
        shown = show(item, sources)
        assert item.name in ids
        assert shown["caption"] in read.text
        assert f"reproduce.py {item.name} --config scale=quick" in read.text
        if item.paper != CLAIMS:
            assert shown["title"] in read.text
    assert {"claim-A1", "claim-B1"} <= set(ids)
    assert {link[1:] for link in links if link.startswith("#")} <= set(ids)


def test_verdicts_come_first(page: str, read: Reader) -> None:
    """Verdicts precede the figures and tables, and have effect, interval and reason."""
    places = [page.index(f'id="{name}"') for name in ("verdicts", "acid", "forward_gradient", "provenance")]
    assert places == sorted(places)
    for text in (
        "2 claims: 1 supported, 1 not run.",
        "not run 1 of 2 parts judged:",
        "ratio 0.36 [0.138, 0.952]",
        "no record of <x>",
    ):
        assert text in read.text


def test_the_page_opens_with_data_setting_and_picture(sources: Sources, page: str) -> None:
    header = page[page.index("<header") : page.index("<details")]
    text = Reader(header).text
    assert "Data scikit-learn digits" in text
    assert all(sources.plan.scale.about_paper(paper) in text for paper in PAPERS)
    assert "<img" in header


def test_the_papers_items_come_before_ours(sources: Sources, page: str, read: Reader) -> None:
    """A paper's tables and figures are in the order of their numbers, and ours follow under their own heading."""
    ids = read.values("id", "details")
    for paper in PAPERS:
        own = [sources.plan.items[name] for name in ids if name in sources.plan.items and name.startswith(paper)]
        numbered = [item.config.label.split() for item in own if item.config.label]
        assert numbered == sorted(numbered, key=lambda label: (label[0] != "Table", int(label[1])))
        last, ours = (page.index(f'id="{item.name}"') for item in own[len(numbered) - 1 : len(numbered) + 1])
        assert not any(item.config.label for item in own[len(numbered) :])
        assert "Beyond the paper" in page[last:ours]
    assert "not checked" not in report.count_numbered(sources.plan.items.values())


def test_published_values_never_pass_for_ours(sources: Sources, tmp_path: Path) -> None:
    """Their cells have a class of their own. The papers' claims are counted apart, also by the papers' numbers."""
    shutil.copytree(sources.figures / "quick", tmp_path / "quick")
    path = tmp_path / "quick" / "acid" / "table_4.json"
    path.write_text(path.read_text().replace('"n = 16"', '"n = 4, published"'))
    own = Sources(sources.plan, sources.results, tmp_path)
    rows = claims.read(FIGURES / "reduced" / "claims" / "verdicts.csv")
    rows[rows["id"].isin(["A4", "A5", "B11"])].to_csv(own.verdicts, index=False)
    page = report.render(own)
    assert '<td class="n">–</td><td class="n published">3.5</td>' in page
    assert '<th scope="col" class="n published">published</th>' in page
    text = Reader(page).text
    theirs, ours = text.split("Other claims")
    assert "By the papers' own numbers, 2 claims: 1 supported, 1 not supported." in theirs
    assert "At the quick scale, 2 claims: 1 supported, 1 inconclusive." in theirs
    assert "to equal loss: 0.588" in theirs
    assert "The paper's text and its table disagree" in theirs
    assert "At the quick scale, 1 claim: 1 not supported." in ours


def test_a_claim_that_ran_in_part_shows_what_ran() -> None:
    """Limits do not count. A claim of which nothing else ran stays "not run"."""
    part = {"verdict": "not run", "claim_verdict": "not run", "limit": False}
    ran = part | {"verdict": "supported"}
    assert claims.describe_so_far([part, ran | {"limit": True}, ran]) == ran | {
        "claim_verdict": "supported",
        "in_part": True,
    }
    assert claims.describe_so_far([part, ran | {"limit": True}]) == part
    open_one = part | {"verdict": "inconclusive"}
    assert claims.describe_so_far([part, ran, open_one]) == open_one | {
        "claim_verdict": "inconclusive",
        "in_part": True,
    }


def test_claims_name_the_seeds_of_their_runs(sources: Sources) -> None:
    """The page names the seeds of finished runs, as ranges."""
    rows = {row["id"]: row for row in report.verdict_rows({"quick": sources})}
    assert rows["A1"]["seeds"] == {"quick": "0–1"}
    assert report.format_ranges([7, 0, 2, 1, 0]) == "0–2, 7"


def test_every_run_stands_with_its_settings(sources: Sources, page: str) -> None:
    """Runs that differ only in the seed form a group.

    Settings that most groups share are listed once; each group lists those in which it differs.
    """
    groups = {name: group_of(run) for name, run in sources.plan.runs.items()}
    found = report.groups_of_runs("acid", sources, groups)
    usual = dict(text.split(" ", 1) for text in found["usual"].split("; "))
    for group in found["groups"]:
        different = dict(text.split(" ", 1) for text in group["settings"].split("; ") if text)
        for name in group["runs"]["Run"]:
            settings = flatten(sources.plan.runs[name].identity())
            shown = {key: (usual | different)[key] for key in settings if key not in report.NAMED}
            assert shown == {key: report.format_value(settings[key]) for key in shown}
        assert f'<tbody id="{group["name"]}">' in page


def test_nothing_is_fetched(page: str, read: Reader) -> None:
    """Pictures and downloads are part of the page. It has one script, and its security policy forbids any other."""
    tags = {name for name, _ in read.tags}
    assert not tags & {"iframe", "object", "embed", "base", "video", "audio", "source", "form"}
    addresses = [*read.values("src"), *read.values("href"), *read.values("srcset")]
    assert all(address.startswith(("data:", "#")) for address in addresses)
    (policy,) = [own["content"] for name, own in read.tags if name == "meta" and "http-equiv" in own]
    (script,) = re.findall(r"<script>(.*?)</script>", page, re.DOTALL)
    digest = base64.b64encode(hashlib.sha256(script.encode()).digest()).decode()
    assert policy == f"default-src 'none'; img-src data:; style-src 'unsafe-inline'; script-src 'sha256-{digest}'"
    assert not re.search(r"url\(|@import|@font-face", (report.TEMPLATES / "page.css").read_text())


def test_figures_have_alternatives(read: Reader) -> None:
    """Every figure has a text, a size, and a caption that describes it. Previews beside a title need no text."""
    pictures = [own for name, own in read.tags if name == "img" and "aria-describedby" in own]
    assert len({own["aria-describedby"] for own in pictures}) == 5
    assert len(pictures) == 8  # the run at full size is cut into two panels and two parts of its legend
    for own in pictures:
        assert str(own["src"]).startswith("data:image/png;base64,")
        assert own["alt"]
        assert own["aria-describedby"] in read.values("id")
        width, height = (100, 20) if ", legend " in own["alt"] else (300, 100)
        assert int(own["width"] or 0) > width
        assert int(own["height"] or 0) > height


def test_downloads(sources: Sources, read: Reader) -> None:
    """Figures offer their numbers and vector file, tables their numbers and LaTeX, all as unchanged copies."""
    files = {own["download"]: str(own["href"]) for name, own in read.tags if name == "a" and "download" in own}
    expected = {f"quick-acid-{name}" for name in ("figure_1.csv", "figure_1.pdf", "table_4.csv", "table_4.tex")}
    assert expected <= set(files)
    assert files["quick-acid-table_4.tex"] == report.data_uri(sources.figures / "quick" / "acid" / "table_4.tex")


def test_tables_conditions_and_cost(sources: Sources, read: Reader) -> None:
    """Cells and notes are escaped. Each item has its scale, data, seeds, number of diverged runs, and cost."""
    for text in ("accuracy of acid_table_4 (%) n = 4 n = 16", "two & more – 3.5", "A note.", "a <b>source</b>"):
        assert text in read.text
    runs = len(sources.plan.item("acid_table_4").runs)
    known = show(sources.plan.item("acid_table_4"), sources)["facts"]
    assert known.pop("Cost").startswith(f"{runs * 30 / 60:.1f} min in all, at most 734 MB")
    data = "scikit-learn digits"
    assert known == {"Scale": "quick", "Data": data, "Seeds": "0, 1", "Runs": f"{runs} (1 diverged)"}
    assert f"Built {len(BUILT)} of {len(sources.plan.items)} figures and tables" in read.text


def test_what_is_missing_is_said(sources: Sources, page: str) -> None:
    """An item without files is shown as not built, with the number of its recorded runs."""
    missing = [name for name in sources.plan.items if name not in BUILT]
    assert page.count("Not built.") == len(missing)
    computed, trained = (sources.plan.item(name) for name in ("acid_figure_7", "acid_released_code"))
    assert show(computed, sources)["facts"] == {"Scale": "quick", "Runs": "none: computed without training"}
    assert show(trained, sources)["facts"]["Runs"] == f"0 of {len(trained.runs)} recorded"


def test_provenance(sources: Sources, read: Reader) -> None:
    """The page lists commits, versions, machines, data with checksums, and every run of the plan."""
    tables = {title: table.to_dict("records") for title, table in report.tabulate_provenance(sources.frames).items()}
    count = len(sources.frames.runs)
    commits = {"c0ffee" * 6 + "c0ff" + end for end in ("", " (with local changes)")}
    assert {row["Commit"] for row in tables["Code"]} == commits
    assert sum(row["Runs"] for row in tables["Code"]) == count
    assert tables["Data"] == [{"Data set": "digits", "Source": "a <b>source</b>", "SHA-256": "f" * 64, "Runs": count}]
    assert tables["Machine"][0]["Hardware"] == "Analytical Engine (cores 2, generation first, platform Linux)"
    for text in (*sources.plan.default_runs, "not trained", "python 3.12.1, torch 2.11.0", "1234", "30.0 s", "734 MB"):
        assert text in read.text


def test_nothing_built_at_all(sources: Sources, tmp_path: Path) -> None:
    """There is a page even before the first run: it shows every item as not built, and how to build the verdicts."""
    text = Reader(report.render(Sources(sources.plan, tmp_path / "results", tmp_path / "figures"))).text
    assert text.count("Not built.") == len(sources.plan.items)
    assert "No run has finished yet." in text
    assert "reproduce.py claims_verdicts --config" in text


def test_commands_name_the_settings() -> None:
    """Commands on the page contain the scale, changed settings and the device, quoted for a shell."""
    plan = Plan("quick", SMALL[:1], {"device": "cuda"}, only=["acid_figure_3"])
    command = Sources(plan, Path("results"), Path("figures")).command("acid_figure_3")
    assert command == "python3 reproduce.py acid_figure_3 --config scale=quick 'set=seeds=[0,1]' device=cuda"


@pytest.mark.parametrize("content", ["{", "{}", '{"title": "t", "caption": "c", "facts": {}, "table": {"rows": []}}'])
def test_an_item_that_cannot_be_read(sources: Sources, tmp_path: Path, content: str) -> None:
    """The error names the file and says what to do."""
    item = sources.plan.item("acid_table_4")
    (tmp_path / "quick" / "acid").mkdir(parents=True)
    for suffix in item.suffixes:
        (tmp_path / "quick" / "acid" / f"table_4.{suffix}").write_text(content)
    with pytest.raises(DataError, match=r"table_4\.json: cannot be read .* build the item again"):
        show(item, Sources(sources.plan, sources.results, tmp_path))


def test_verdicts_of_another_version(tmp_path: Path) -> None:
    (tmp_path / "verdicts.csv").write_text("id,paper\nA1,acid\n")
    with pytest.raises(DataError, match="has no column part"):
        claims.read(tmp_path / "verdicts.csv")


def test_command_line(sources: Sources, tmp_path: Path, capsys: pytest.CaptureFixture[str], page: str) -> None:
    """`unlocked report` writes an identical page and prints its path. The option `--upload` needs `--wandb`."""
    where = ["--results", str(sources.results), "--figures", str(sources.figures)]
    out = tmp_path / "somewhere" / "page.html"
    assert cli.main(["report", *where, "--out", str(out), "--set", *SMALL]) == 0
    assert capsys.readouterr().out.strip() == str(out)
    assert out.read_text() == page
    assert cli.main(["report", *where, "--upload"]) == 2
    assert "add --wandb" in capsys.readouterr().err


def test_units() -> None:
    """Sizes in bytes use powers of 1000 and at least two digits. Only a count of 1 is singular."""
    sizes = {812: "812 B", 36_000: "36 kB", 4_120_000: "4.1 MB", 999_600: "1.0 MB", 12e9: "12 GB"}
    assert list(map(human_bytes, sizes)) == list(sizes.values())
    assert [plural(count, "run") for count in (0, 1, 2)] == ["0 runs", "1 run", "2 runs"]


PROBE = """<!doctype html><meta charset="utf-8"><title>waiting</title><body style="margin:0">
<iframe style="border:0;width:WIDTHpx;height:844px" srcdoc="PAGE"></iframe>
<script>
document.querySelector("iframe").onload = event => {
  const view = event.target.contentWindow, page = view.document, root = page.documentElement;
  const images = [...page.images], box = page.getElementById("search"), item = page.getElementById("acid_table_4");
  const fetched = view.performance.getEntriesByType("resource").map(entry => entry.name);
  const folded = !item.open;
  box.value = "table 4";
  box.dispatchEvent(new view.Event("input"));
  const first = page.querySelector("#found a");
  first.click();
  view.dispatchEvent(new view.Event("beforeprint"));
  const found = {
    overflow: Math.max(root.scrollWidth, page.body.scrollWidth) - root.clientWidth,
    images: images.length,
    broken: images.filter(image => !image.complete || image.naturalWidth === 0).length,
    fetched: fetched.filter(name => !name.startsWith("data:")),
    font: parseFloat(view.getComputedStyle(page.querySelector("main p")).fontSize),
    search: [first.textContent.split(":")[0], folded, item.open],
    printed: [...page.querySelectorAll(".item, .claim")].every(part => part.open),
  };
  document.body.textContent = "FOUND" + JSON.stringify(found) + "END";
};
</script></body>"""


def browse(page: str, width: int, folder: Path) -> tuple[dict, str]:
    """Open the page at this width in headless Chromium; returns what `PROBE` finds, and the browser's log."""
    probe = folder / f"probe_{width}.html"
    probe.write_text(PROBE.replace("WIDTH", str(width)).replace("PAGE", escape(page)), encoding="utf-8")
    line = [str(CHROMIUM), "--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"]
    line += ["--enable-logging=stderr", "--virtual-time-budget=20000", f"--user-data-dir={folder / 'profile'}"]
    line += [f"--window-size={max(width, 500)},900", "--dump-dom", probe.as_uri()]
    done = subprocess.run(line, capture_output=True, text=True, timeout=240)
    found = re.search(r"FOUND(\{.*?\})END", done.stdout)
    assert found, done.stderr[-2000:]
    return json.loads(unescape(found.group(1))), done.stderr


@pytest.mark.slow
@pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")
@pytest.mark.parametrize("width", [390, 1400])
def test_in_a_browser(page: str, width: int, tmp_path: Path) -> None:
    """All pictures are drawn, nothing is fetched, nothing is wider than the page, and the console stays empty.

    A search lists the table of that name first, its link unfolds the table, and printing unfolds everything.
    """
    found, log = browse(page, width, tmp_path)
    assert found.pop("overflow") <= 0
    assert found.pop("font") >= 16
    assert found.pop("search") == ["Table 4", True, True]
    assert found == {"images": 11, "broken": 0, "fetched": [], "printed": True}
    assert "CONSOLE" not in log


@pytest.mark.slow
@pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")
def test_the_browser_test_can_fail(page: str, tmp_path: Path) -> None:
    """The test above detects a picture from the network, an error in a script, and a line that is too wide."""
    spoilt = page.replace("<main", '<img src="nowhere.png"><script>fail()</script><pre>' + "wide" * 200 + "</pre><main")
    found, log = browse(spoilt, 390, tmp_path)
    assert found["broken"] == 1
    assert found["overflow"] > 0
    assert "CONSOLE" in log
