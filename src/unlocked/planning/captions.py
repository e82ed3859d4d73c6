"""Writes the first sentence of a caption, which says what was trained, and whether that is what the paper trained."""

from collections.abc import Iterable, Sequence

from unlocked._utils.units import format_fraction, join_words
from unlocked.items.networks import describe_network
from unlocked.papers import PAPERS
from unlocked.papers.run import Data, Run
from unlocked.planning.sheet import Scale
from unlocked.vision import networks
from unlocked.vision.data import DATASETS

NETS = 3  # maximum number of networks named in a caption


def describe_training(group: str, runs: Sequence[Run]) -> str:
    """Describe data and nets: `On Fashion-MNIST in place of the paper's data: ResNet-18.`; empty without data.

    `group` is a paper, or the group of the items about all papers.
    """
    runs = [run for run in runs if run.data_set is not None]
    if not runs:
        return ""
    papers = [PAPERS[group]] if group in PAPERS else [*PAPERS.values()]
    whose = "the paper's" if len(papers) == 1 else "the papers'"
    instead = (
        ""
        if _list_data_names(runs) <= {name for paper in papers for name in paper.data}
        else f" in place of {whose} data"
    )
    nets = dict.fromkeys(describe_network(net.name, net.width) for run in runs if (net := run.network))
    shown = f": {'; '.join(nets)}" if len(nets) <= NETS else ""
    return f"On {describe_data(runs)}{instead}{shown}."


def compare_settings(paper: str, paper_setting: str, runs: Sequence[Run], scale: Scale) -> str:
    """Say whether the runs of a paper's table or figure have the paper's setting, which is given in words."""
    runs = [run for run in runs if run.data_set is not None]
    if not runs:
        return f"The paper's setting: {paper_setting}."
    if trains_as_the_paper(scale, paper) and _list_data_names(runs) <= {*PAPERS[paper].data}:
        return f"In the paper's setting: {paper_setting}."
    nets = [net for run in runs if (net := run.network)]
    titles = dict.fromkeys(networks.NETWORKS[net.name].family or networks.NETWORKS[net.name].title for net in nets)
    widths = [format_fraction(width) for width in sorted({net.width for net in nets})]
    width = "" if widths == ["1"] else f" at width {join_words(widths)}"
    pairs = {(describe_data([run]), epochs) for run in runs if (epochs := run.get("optim.epochs"))}
    epochs = list(dict.fromkeys(epochs for _, epochs in sorted(pairs)))  # in the order of the data sets
    length = f"{join_words(f'{count:g}' for count in epochs)} {'epoch' if epochs == [1] else 'epochs'}"
    ours = f"{describe_data(runs)}, {join_words(titles)}{width}, {length}"
    return f"Not the paper's setting: ours is {ours}; the paper's is {paper_setting}."


def note_left_out(count: int) -> str:
    """Return a sentence on the experiments of a figure that have no runs; empty if all have."""
    return f"Not run at this scale: {count} of the paper's experiments." if count else ""


def trains_as_the_paper(scale: Scale, paper: str) -> bool:
    """Return whether a scale's trainings have the settings of the scale `paper`."""
    return scale.source == "paper" and all(key.startswith("runtime.") for key in scale.columns[paper])


def _list_data_names(runs: Iterable[Run]) -> set[str]:
    return {data.name for run in runs if (data := run.data_set)}


def describe_data(runs: Iterable[Run]) -> str:
    """Return the titles of the runs' data sets, each with what the runs change in it."""
    return join_words(sorted({_name_data(data) for run in runs if (data := run.data_set)}))


def _name_data(data: Data) -> str:
    """Return the title of a data set and what the run changes: `CIFAR-10 (16×16, 6250 training images)`."""
    about = DATASETS[data.name]
    changes = []
    if data.size not in (None, about.size):
        changes.append(f"{data.size}×{data.size}")
    if data.train_limit:
        changes.append(f"{data.train_limit} training images")
    if data.validation:
        changes.append(f"tested on {100 * data.validation:g} % of the training images, not on the test set")
    return f"{about.title} ({', '.join(changes)})" if changes else about.title
