"""Tests the HTML report of fake and shipped results: it shows everything, in one file that loads nothing else."""

import base64
import hashlib
import json
import math
import os
import re
import shlex
import shutil
import subprocess
import sys
from html import escape, unescape
from html.parser import HTMLParser
from pathlib import Path

import numpy as np
import pytest
import scipy

import flow
from fakes import SMALL, fake_sources
from unlocked import cli
from unlocked.analysis import claims
from unlocked.errors import DataError
from unlocked.papers import PAPERS
from unlocked.planning.plan import Plan
from unlocked.report import html as report
from unlocked.report import templates
from unlocked.report.evidence import OWN_SETTING
from unlocked.report.sources import Sources, describe_item
from unlocked.store import record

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


def section(page: str, name: str) -> str:
    """Return the HTML of a claim, table or figure."""
    return re.split(r'<details class="(?:item|claim)"|</section>', page.partition(f' id="{name}"')[2])[0]


def test_every_item_is_there_and_every_link_has_a_target(sources: Sources, read: Reader) -> None:
    ids = read.values("id")
    assert {item.name for paper in PAPERS for item in sources.items(paper)} <= set(read.values("id", "details"))
    assert len(ids) == len(set(ids))
    assert {link[1:] for link in read.values("href", "a") if link.startswith("#")} <= set(ids)


def test_the_page_begins_with_the_papers_own_setting(read: Reader) -> None:
    assert read.values("id", "section")[:2] == ["accuracies", "verdicts"]
    assert {paper.address for paper in PAPERS.values()} <= {*read.values("href", "a")}
    assert re.findall(r"(\d+) of (\d+) accuracies", read.text) == [("45", "48"), ("456", "462")]


def test_a_claim_and_the_cells_that_decide_it_link_both_ways(page: str) -> None:
    values = dict(re.findall(r'(?s)<details id="(\w+_\d+-[^"]*)" data-title(.*?)</details>', page))
    back = {(claim, name) for name, text in values.items() for claim in re.findall(r'href="#(claim-\w+)"', text)}
    claims = re.findall(r' id="(claim-\w+)"', page)
    deciding = {claim: re.sub(r"(?s), not used</small>.*?</details>", "", section(page, claim)) for claim in claims}
    forth = {
        (claim, name) for claim in claims for name in re.findall(r'"#([\w.-]+)" class="published"', deciding[claim])
    }
    assert ("claim-B4", "forward_gradient_table_8-78.5-0.3") in forth
    assert forth <= back  # two tables may print the same experiment


def read_rows(markup: str) -> list[list[str]]:
    """Return the texts in the rows of a table, without its head."""
    rows = re.findall(r"(?s)<tr[^>]*>(.*?)</tr>", markup)[1:]
    cells = (re.findall(r"(?s)<t[hd][^>]*>(.*?)</t[hd]>", row) for row in rows)
    return [[unescape(re.sub(r"<.*?>", "", cell)).replace("−", "-").strip() for cell in row] for row in cells]


def read_numbers(text: str) -> list[float]:
    return [float(number) for number in re.findall(r"-?\d[\d.]*(?:e-?\d+)?", text)]


def recompute_effect(rows: list[list[str]], statistic: str, is_borrowed: bool) -> list[float]:
    """Return the effect of some observations, and the ends of its interval if it has one, by docs/verdicts.md."""
    values = np.array([[float(text) for text in row[2 : min(4, len(row) - 2)]] for row in rows])
    scaled = values if statistic == "mean" else np.log(values)
    effects = scaled[:, 0] - scaled[:, 1:].sum(1)
    groups = np.array([int(row[-2]) for row in rows])
    effect, count = effects.mean(), groups.max()
    if "slope" in statistic:
        fit = scipy.stats.linregress(np.log([read_numbers(row[0])[0] for row in rows]), effects)
        effect, reach = fit.slope, fit.stderr * scipy.stats.t.ppf(0.975, len(rows) - 2)
    elif is_borrowed:
        deviations = [float(text) for row in rows for text in re.findall(r"± ([\d.]+)", row[-1])]
        repeats = 3 if "table 4" in rows[0][-1] else 4
        reach = math.hypot(*deviations) / len(rows) * scipy.stats.t.ppf(0.975, repeats - 1)
    elif count >= 3:
        error = math.hypot(*np.bincount(groups, effects - effect)) * math.sqrt(count / (count - 1)) / len(rows)
        reach = error * scipy.stats.t.ppf(0.975, count - 1)
    else:
        reach = math.nan
    numbers = [number for number in (effect, effect - reach, effect + reach) if not math.isnan(number)]
    return [*np.exp(numbers)] if statistic == "geometric mean" else numbers


def test_every_effect_follows_from_the_numbers_on_the_page(page: str, sources: Sources) -> None:
    with_effect = set()
    for name in sources.plan.claims:
        entry = section(page, f"claim-{name}")
        for place, (_, _, shown, pairs, *_) in enumerate(read_rows(entry.partition("</table>")[0]), 1):
            if shown == "–":
                continue
            table = entry.partition(f'id="observations-{name}-{place}"')[2].partition("</table>")[0]
            *rows, (statistic, _, below) = read_rows(table)
            assert below == shown
            assert pairs in ("–", str(len(rows)))
            recomputed = recompute_effect(rows, statistic, "borrowed" in shown)
            rounding = 0.005 if "accuracy" in table.partition("</summary>")[0] else 1e-4
            assert recomputed == pytest.approx(read_numbers(shown), rel=0.005, abs=rounding), (name, place)
            with_effect.add(name)
    assert with_effect == {*sources.plan.claims} - {"B14"}  # which has no runs


def test_the_conditions_of_a_run_stand_beside_its_value_and_its_observation(page: str) -> None:
    value = page.partition('id="forward_gradient_table_3-92.0')[2].partition("</li>")[0]
    observation = page.partition('id="observations-A7-1"')[2].partition("</details>")[0]
    assert all("bfloat16" in text and "torch 2.11" in text for text in (value, observation))


def test_a_label_names_what_differs_from_the_paper(page: str) -> None:
    def read_label(name: str) -> str:
        return unescape(re.findall(r"<small>(.*?)</small>", section(page, name))[0])

    assert read_label("forward_gradient_table_8") == OWN_SETTING
    assert read_label("acid_figure_3").endswith(": CIFAR-10 (8×8), width 1/8")
    assert read_label("forward_gradient_figure_8").endswith("unfinished runs up to epoch 1 of 100")
    assert "8×8" in page.partition('id="acid_table_4-93.08')[2].partition("</details>")[0]
    assert "batch size 16" in page.partition('id="acid_table_5-75.5')[2].partition("</details>")[0]


@pytest.mark.slow
@pytest.mark.long
def test_a_command_of_the_page_fills_its_cell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    plan = Plan("quick", ["acid.training.optim.epochs=2"])

    def read_cell() -> str:
        page = report.render(Sources(plan, tmp_path / "results", tmp_path / "figures"))
        entry = page.partition('id="acid_table_4-94.4-0.1"')[2].partition("</details>")[0]
        return Reader(next(text for text in entry.split("<li>") if "scale=quick" in text).join(["<li>", ""])).text

    before = read_cell()
    words = shlex.split(before.partition("python3 reproduce.py")[2])
    done = flow.finish([sys.executable, "-m", "unlocked", "reproduce", "--cores", "1", *words], tmp_path)
    assert done.returncode == 0, done.stderr
    (accuracy,) = record.load_all("results")["test_accuracy"]
    assert before.startswith("not run")
    assert read_cell().startswith(f"{100 * accuracy:.1f} ")


def test_links_to_other_runs_are_marked(page: str) -> None:
    used, unused = re.findall(r'<p class="links">(.*)</p>', section(page, "claim-A7"))
    links = re.findall(r'href="#(.*?)"', used)
    assert links == ["acid_table_4-0", "acid_table_4-1", "acid_figure_4-0", "acid_figure_4-1"]
    assert "#acid_table_5-0" in unused
    assert re.search(r'Not used[^<]*<a href="#claim-A7"', section(page, "acid_table_5"))


def test_the_nearest_setup_comes_first_and_the_users_is_open(page: str) -> None:
    assert re.findall(r'data-scale="(\w+)"', section(page, "forward_gradient_table_8")) == ["paper", "photographs"]
    table = section(page, "acid_table_4")
    assert re.findall(r'data-scale="(\w+)"', table) == ["paper", "photographs", "quick"]
    assert "two &amp; more" in table.partition('class="more" open>')[2]


def test_a_published_value_leads_to_ours_with_size_cost_and_command(page: str) -> None:
    assert '<a class="published" href="#forward_gradient_table_8-78.5-0.3">78.5 ± 0.3</a>' in page
    entry = Reader("<p " + page.partition('id="forward_gradient_table_8-78.5-0.3"')[2].partition("</li>")[0]).text
    for text in ("83.3", "1 seed", OWN_SETTING, " hours)", "scale=paper cells=", "width=0.5", "seed=0' again=true"):
        assert text in entry


def test_the_papers_items_come_in_order_before_ours(sources: Sources, read: Reader) -> None:
    for paper in PAPERS:
        names = [name for name in read.values("id", "details") if name in sources.plan.items and name.startswith(paper)]
        labels = [sources.plan.items[name].config.label for name in names]
        numbered = sorted(filter(None, labels), key=lambda label: (label[0] != "T", int(label.split()[1])))
        assert labels[: len(numbered)] == numbered


def test_no_table_has_an_error_message(page: str) -> None:
    assert not re.search(r"no record of|must be one of|\{&#39;|\bnan\b", Reader(page).text)


def test_nothing_is_fetched(page: str, read: Reader) -> None:
    """Pictures and downloads are part of the page. It has one script, and its security policy forbids any other."""
    tags = {name for name, _ in read.tags}
    assert not tags & {"iframe", "object", "embed", "base", "video", "audio", "source", "form"}
    addresses = [*read.values("src"), *read.values("href"), *read.values("srcset")]
    assert {address for address in addresses if not address.startswith(("data:", "#"))} == {
        paper.address for paper in PAPERS.values()
    }
    (policy,) = [own["content"] for name, own in read.tags if name == "meta" and "http-equiv" in own]
    (script,) = re.findall(r"<script>(.*?)</script>", page, re.DOTALL)
    digest = base64.b64encode(hashlib.sha256(script.encode()).digest()).decode()
    assert policy == f"default-src 'none'; img-src data:; style-src 'unsafe-inline'; script-src 'sha256-{digest}'"
    assert not re.search(r"url\(|@import|@font-face", (templates.FOLDER / "page.css").read_text())


def test_figures_have_alternatives(read: Reader) -> None:
    pictures = [attributes for name, attributes in read.tags if name == "img"]
    assert len(pictures) > 30
    assert all(picture["alt"] and int(picture["width"] or 0) > 300 for picture in pictures)


def test_downloads(sources: Sources, read: Reader) -> None:
    """Figures offer their numbers and vector file, tables their numbers and LaTeX, all as unchanged copies."""
    files = {own["download"]: str(own["href"]) for name, own in read.tags if name == "a" and "download" in own}
    expected = {f"quick-acid-{name}" for name in ("figure_1.csv", "figure_1.pdf", "table_4.csv", "table_4.tex")}
    assert expected <= set(files)
    assert files["quick-acid-table_4.tex"] == templates.data_uri(sources.figures / "quick" / "acid" / "table_4.tex")


def test_cells_notes_and_sources_are_escaped(read: Reader) -> None:
    for text in ("accuracy of acid_table_4 (%) n = 4 n = 16", "1.0 < 2", "A note.", "a <b>source</b>"):
        assert text in read.text


def test_a_cell_without_results_says_so_and_has_its_command(page: str) -> None:
    entry = Reader("<p " + page.partition('id="acid_table_4-94.4-0.1"')[2].partition("</li>")[0]).text
    assert entry.count("seed") == 1  # that of the command
    assert "not run" in entry
    assert "estimated): python3 reproduce.py --config scale=paper cells=" in entry
    assert "again" not in entry


def test_provenance(sources: Sources) -> None:
    tables = {title: table.to_dict("records") for title, table in report.tabulate_provenance([sources]).items()}
    count = len(sources.frames.runs)
    commits = {"c0ffee" * 6 + "c0ff" + end for end in ("", " (with local changes)")}
    assert {row["Commit"] for row in tables["Code"]} == commits
    assert sum(row["Runs"] for row in tables["Code"]) == count
    assert tables["Data"] == [{"Data set": "digits", "Source": "a <b>source</b>", "SHA-256": "f" * 64, "Runs": count}]
    assert tables["Scales"] == [{"Scale": " ".join(["quick", *SMALL]), "Origin": "recorded here", "Runs": count}]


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
        describe_item(item, Sources(sources.plan, sources.results, tmp_path))


def test_verdicts_of_another_version(tmp_path: Path) -> None:
    (tmp_path / "verdicts.csv").write_text("id,paper\nA1,acid\n")
    with pytest.raises(DataError, match="has no column claim"):
        claims.read(tmp_path / "verdicts.csv")


def test_command_line(sources: Sources, tmp_path: Path, capsys: pytest.CaptureFixture[str], page: str) -> None:
    """`unlocked report` writes an identical page and prints its path. The option `--upload` needs `--wandb`."""
    where = ["--results", str(sources.results), "--figures", str(sources.figures)]
    out = tmp_path / "somewhere" / "page.html"
    assert cli.main(["report", *where, "--out", str(out), "--set", *SMALL, "--runtime", "wandb=disabled"]) == 0
    assert capsys.readouterr().out.strip() == str(out)
    assert out.read_text() == page
    assert cli.main(["report", *where, "--upload"]) == 2
    assert "add --wandb" in capsys.readouterr().err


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
  box.focus();
  box.dispatchEvent(new view.KeyboardEvent("keydown", { key: "ArrowDown", bubbles: true }));
  const arrowed = page.activeElement === first;
  first.click();
  const searched = ["A2CiD2 fig. 3", "missed", "table3", "92.0", "too few runs", "not reproduced", "not judged"];
  const hits = searched.map(words => {
    box.value = words;
    box.dispatchEvent(new view.Event("input"));
    return page.querySelector("#found a")?.getAttribute("href");
  });
  box.value = "";
  box.dispatchEvent(new view.Event("input"));
  view.dispatchEvent(new view.Event("beforeprint"));
  const found = {
    overflow: Math.max(root.scrollWidth, page.body.scrollWidth) - root.clientWidth,
    hits: page.querySelectorAll("#found li").length,
    broken: images.filter(image => !image.complete || image.naturalWidth === 0).length,
    fetched: fetched.filter(name => !name.startsWith("data:")),
    font: parseFloat(view.getComputedStyle(page.querySelector("main p")).fontSize),
    search: [first.textContent.split(":")[0], folded, item.open, arrowed, ...hits],
    printed: [...page.querySelectorAll(".item, .claim")].every(part => part.open),
  };
  document.body.textContent = "FOUND" + JSON.stringify(found) + "END";
};
</script></body>"""


def browse(page: str, width: int, folder: Path) -> tuple[dict, str]:
    """Open the page at this width in headless Chromium; returns what `PROBE` finds, and the browser's log."""
    probe = folder / f"probe_{width}.html"
    probe.write_text(PROBE.replace("WIDTH", str(width)).replace("PAGE", escape(page)), encoding="utf-8")
    line = [str(CHROMIUM), "--headless=new", "--disable-gpu", "--disable-dev-shm-usage", "--no-first-run"]
    line += ["--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-quic"]
    if os.geteuid() == 0:
        line.append("--no-sandbox")
    line += ["--enable-logging=stderr", "--virtual-time-budget=20000", f"--user-data-dir={folder / 'profile'}"]
    line += [f"--window-size={max(width, 500)},900", "--dump-dom", probe.as_uri()]
    done = subprocess.run(line, capture_output=True, text=True, timeout=240)
    found = re.search(r"FOUND(\{.*?\})END", done.stdout)
    assert found, done.stderr[-2000:]
    return json.loads(unescape(found.group(1))), done.stderr


@pytest.mark.slow
@pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")
@pytest.mark.parametrize("width", [360, 1280])
def test_in_a_browser(page: str, width: int, tmp_path: Path) -> None:
    """All pictures are drawn, nothing is fetched, nothing is wider than the page, and the console stays empty.

    A search lists the table of that name first, its link unfolds the table, and printing unfolds everything.
    An emptied search lists nothing.
    """
    found, log = browse(page, width, tmp_path)
    assert found.pop("overflow") <= 0
    assert found.pop("font") >= 16
    hits = ["#acid_figure_3", "#accuracies", "#acid_table_3", "#forward_gradient_table_3-92.0-0.3"]
    hits += ["#claim-B11", "#claim-A11", None]
    assert found.pop("search") == ["A²CiD², Table 4", True, True, True, *hits]
    assert found == {"hits": 0, "broken": 0, "fetched": [], "printed": True}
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
