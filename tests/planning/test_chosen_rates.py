"""Tests the stored learning rates: which runs get them, and that users' files of them give the same runs."""

import shutil
from dataclasses import replace

import pytest
import yaml

from unlocked import cli
from unlocked.errors import SettingError
from unlocked.papers.run import PaperScale, PilotSettings
from unlocked.planning import chosen_rates, config
from unlocked.planning.plan import Plan
from unlocked.planning.schema import Need

REGIMES = {"conv": {"model.name": "conv", "optim.epochs": 2.0}, "mlp": {"model": {"name": "mlp"}}}
METHODS = {
    "fast": {"method": "baseline", "rate": [2.0, 4.0]},
    "slow": {"method": "baseline"},
    "plain": {"method": ["allreduce", None]},
}
OWN = PaperScale(
    regimes=REGIMES,
    pilot=PilotSettings(
        {"conv": {"methods": ["fast", "slow"]}, "mlp": {"seeds": 2, "rates": [0.5, 0.1]}},
        ("model.name",),
        methods=METHODS,
        rates=(0.1, 0.01),
    ),
)


def test_a_run_belongs_to_the_first_cell_that_fits() -> None:
    """A run fits if it has all settings of the method, and those of the training setup that `by` names.

    Where a method lists several values of a setting, any of them fits.
    """
    cells = chosen_rates.list_rates(OWN, {})
    assert [cell.name for cell in cells] == ["conv/fast", "conv/slow", "mlp/fast", "mlp/slow", "mlp/plain"]
    first = {
        "conv/fast": {"model.name": "conv", "method": "baseline", "rate": 4.0, "optim.epochs": 9.0},
        "conv/slow": {"model.name": "conv", "method": "baseline", "rate": 1.0},
        "mlp/plain": {"model.name": "mlp"},  # a run without the setting `method`
    }
    for name, settings in first.items():
        assert next(cell.name for cell in cells if cell.fits(settings)) == name
    assert not any(cell.fits({"model.name": "resnet18", "method": "baseline"}) for cell in cells)
    assert (cells[0].tried_rates, cells[2].tried_rates) == ((0.01, 0.1), (0.1, 0.5))
    assert next(cells[0].list_points([7])) == {
        "model.name": "conv",
        "optim.epochs": 2.0,
        "method": "baseline",
        "rate": 2.0,
        "optim.lr": 0.01,
        "seed": 7,
    }


def test_what_was_tried_beyond_the_grid_belongs_to_it() -> None:
    """An unknown training setup raises an error."""
    cell = chosen_rates.list_rates(OWN, {"conv/fast": {"lr": 0.1, "settled": False, "grid": {0.1: 70.0, 1.0: None}}})[0]
    assert cell.tried_rates == (0.01, 0.1, 1.0)
    with pytest.raises(SettingError, match="regime = 'deep'"):
        chosen_rates.list_rates(replace(OWN, pilot=PilotSettings({"deep": {}}, methods=METHODS)), {})


def test_a_grid_is_planned_in_every_regime() -> None:
    """Values of the grid override those of the training setup."""
    points = list(Need({"workers": [2, 4], "optim.epochs": 1}, regimes=("conv", "mlp")).points([0], OWN))
    assert [(point["model.name"], point["workers"]) for point in points] == [
        ("conv", 2),
        ("conv", 4),
        ("mlp", 2),
        ("mlp", 4),
    ]
    assert {point["optim.epochs"] for point in points} == {1}


@pytest.fixture
def scale(tmp_path, monkeypatch):
    """Return the content of the scale `mine`, which is the quick scale with a `pilot` section."""
    monkeypatch.setattr(config, "CONFIGS", shutil.copytree(config.CONFIGS, tmp_path / "configs"))
    values = config.read_yaml(config.CONFIGS / "scales" / "quick.yaml") | {"pilot_seeds": [7, 8]}
    own = values["acid"]
    own["regimes"] |= {"small": {"model.name": "mlp", "model.width": 0.5, "workers": 4, "optim.epochs": 1}}
    methods = {"acid": {"method": "acid"}, "gossip": {"method": "baseline"}}
    own["pilot"] = {"regimes": {"small": {"seeds": 2}}, "by": ["model.name"], "methods": methods, "rates": [0.001, 0.1]}
    save(values)
    return values


def save(values):
    (config.CONFIGS / "scales" / "mine.yaml").write_text(yaml.safe_dump(values))


@pytest.mark.usefixtures("scale")
def test_runs_get_the_stored_rate_of_their_method_unless_they_name_one():
    def list_rates():
        factory = Plan("mine", only=[]).factories["acid"]
        points = [{"model.name": "mlp"}, {"model.name": "conv"}, {"method": "baseline"}, {"optim.lr": 0.2}]
        return [factory.run(point)["optim.lr"] for point in points]

    assert list_rates() == [0.02, 0.02, 0.02, 0.2]
    choice = {"lr": 0.1, "settled": False, "grid": {0.001: 20.5, 0.1: 80.0, 10.0: None}}
    (config.CONFIGS / "pilot" / "mine.yaml").write_text(yaml.safe_dump({"format": 2, "acid": {"small/acid": choice}}))
    assert list_rates() == [0.1, 0.02, 0.02, 0.2]


def test_seeds_that_choose_are_no_seeds_that_count(scale):
    save(scale | {"pilot_seeds": [0, 8]})
    with pytest.raises(SettingError, match=r"pilot_seeds = \[0\]"):
        Plan("mine")


def test_the_removed_target_names_its_successor(capsys):
    assert cli.main(cli.insert_reproduce(["pilot"])) == 2
    assert "studies.md" in capsys.readouterr().err
