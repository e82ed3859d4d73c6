"""scikit-learn's digits data set."""

from pathlib import Path

import numpy as np
lazy from sklearn.datasets import load_digits

from unlocked import seeding
from unlocked.vision.data.registry import Part, data_set

SPLIT_SEED = 0  # of the split into training and test images


@data_set(
    title="scikit-learn digits",
    classes=10,
    size=8,
    train=1437,
    test=360,
    mean=(0.3048,),  # mean and std of the training images, computed in float64
    std=(0.3758,),
    augmentation="none",
    padding=1,
    benchmark=True,
)
def digits(_root: Path, _download: bool, _verify: bool) -> tuple[Part, Part, str]:
    """Read scikit-learn's 1797 digits of 8×8 pixels, which are part of its package. Values are scaled to 0..255.

    The test set is a random fifth of the images (360) with nearly equal shares of all classes: the images are shuffled
    with `SPLIT_SEED`, sorted by label, and every fifth one is taken.
    """
    data = load_digits()
    images = np.round(data.images[:, None] * 255 / 16).astype(np.uint8)
    order = seeding.generator(SPLIT_SEED, "digits").permutation(len(images))
    order = order[np.argsort(data.target[order], kind="stable")]
    is_test = np.zeros(len(images), bool)
    is_test[order[::5]] = True
    train, test = ((images[part], data.target[part]) for part in (~is_test, is_test))
    return train, test, "scikit-learn's load_digits"
