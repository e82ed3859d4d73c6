"""ImageNet (ILSVRC 2012), ImageNet32 (Chrabaszcz et al. 2017) and Tiny ImageNet (Stanford CS231n).

The first and the last are published as image files, which `images.find` finds. Their functions here are only called if
there are none.
"""

from pathlib import Path
from typing import Any

from unlocked.errors import DataError
from unlocked.vision.data import images
from unlocked.vision.data.files import read_pickled_batches
from unlocked.vision.data.registry import Read, data_set

ABOUT: dict[str, Any] = {
    "mean": (0.485, 0.456, 0.406),
    "std": (0.229, 0.224, 0.225),
    "tested": ("val", "test"),
    "benchmark": True,
}
IMAGES = (1_281_167, 50_000)
WHOLE = ABOUT | {"classes": 1000, "train": IMAGES[0], "test": IMAGES[1]}
BATCHES = [*(f"train_data_batch_{i}" for i in range(1, 11)), "val_data"]
OTHER_NAMES = ("imagenet1k", "ilsvrc2012", "ilsvrc", "imagenetobjectlocalizationchallenge", "imagenet100")


@data_set(title="ImageNet", size=224, in_memory=False, folders=("imagenet", *OTHER_NAMES), **WHOLE)
def imagenet(root: Path, _download: bool, _verify: bool) -> Read:
    """Report that ImageNet is missing."""
    base = root / "imagenet"
    advice = f"get ILSVRC 2012 from image-net.org and unpack it into {base}/train/<class>/ and {base}/val/<class>/"
    raise DataError(f"ImageNet is not (or not whole) in {base}: {advice}")


@data_set(
    title="Tiny ImageNet",
    classes=200,
    size=64,
    train=100_000,
    test=10_000,
    padding=8,
    folders=("tinyimagenet200", "tinyimagenet", "tinyimagenet64", "tinyimagenet32"),
    lossless=False,
    **ABOUT,
)
def tiny_imagenet(root: Path, _download: bool, _verify: bool) -> Read:
    """Report that Tiny ImageNet is missing."""
    advice = f"unpack http://cs231n.stanford.edu/tiny-imagenet-200.zip into {root}"
    raise DataError(f"Tiny ImageNet is not (or not whole) in {root / 'tiny-imagenet-200'}: {advice}")


def find_batches(root: Path) -> dict[str, Path]:
    """Return those of ImageNet32's batches that are there, by name."""
    places = images.list_archive_folders(root, ["imagenet32", "imagenet32train", "imagenet32val"])
    return {name: place / name for name in BATCHES for place in reversed(places) if (place / name).is_file()}


def has_all_batches(root: Path) -> bool:
    return len(find_batches(root)) == len(BATCHES)


@data_set(
    title="ImageNet32",
    size=32,
    padding=4,
    folders=("imagenet32", "imagenet32x32", "imagenet1k32x32", "downsampledimagenet32x32"),
    archived=has_all_batches,
    **WHOLE,
)
def imagenet32(root: Path, _download: bool, verify: bool) -> Read:
    """Read ImageNet32 from ten training batches and a validation batch. The images take 3.9 GB of memory."""
    base = root / "imagenet32"
    batches = find_batches(root)
    if lost := [name for name in BATCHES if name not in batches]:
        advice = "get Imagenet32_train.zip and Imagenet32_val.zip from image-net.org/download-images.php"
        raise DataError(
            f"ImageNet32's {lost[0]} is not in {base}: {advice} (an account is needed) and unpack them there"
        )
    *train_files, test_file = batches.values()
    train = read_pickled_batches(train_files, 1000, first=1)
    test = read_pickled_batches([test_file], 1000, first=1)
    counts = len(train[0]), len(test[0])
    if verify and counts != IMAGES:
        raise DataError(f"{base} holds {counts} training and test images instead of {IMAGES}")
    return train, test, str(base)
