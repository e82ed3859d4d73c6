"""ImageNet in full size and at 32 × 32 pixels."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from unlocked.errors import DataError
from unlocked.vision.data import images
from unlocked.vision.data.files import unpickled
from unlocked.vision.data.registry import Read, data_set

IMAGES = (1_281_167, 50_000)
ARCHIVES = ("Imagenet32_train", "Imagenet32_val")
ABOUT: dict[str, Any] = {
    "classes": 1000,
    "train": IMAGES[0],
    "test": IMAGES[1],
    "mean": (0.485, 0.456, 0.406),
    "std": (0.229, 0.224, 0.225),
    "tested": ("val", "test"),
    "benchmark": True,
}


BATCHES = [*(f"train_data_batch_{i}" for i in range(1, 11)), "val_data"]
OTHER_NAMES = ("imagenet1k", "ilsvrc2012", "ilsvrc", "imagenetobjectlocalizationchallenge", "imagenet100")


@data_set(title="ImageNet", size=224, in_memory=False, folders=("imagenet", *OTHER_NAMES), **ABOUT)
def imagenet(root: Path, _download: bool, _verify: bool) -> Read:
    """Report that ImageNet (ILSVRC 2012) is missing.

    `images.find` finds the data set: JPEG files in train/<class>/ and val/<class>/, of all classes or some. This
    function is only called if there are none.
    """
    base = root / "imagenet"
    advice = f"get ILSVRC 2012 from image-net.org and unpack it into {base}/train/<class>/ and {base}/val/<class>/"
    raise DataError(f"ImageNet is not (or not whole) in {base}: {advice}")


def places(root: Path) -> list[Path]:
    """Return the folders to search for ImageNet32's batches, in this order.

    First `imagenet32`, then the folders of the unpacked archives inside and beside it, then other folders with the data
    set's name.
    """
    base = root / "imagenet32"
    others = images.below(root, ["imagenet32", "imagenet32train", "imagenet32val"])
    return [base, *(base / archive for archive in ARCHIVES), *(root / archive for archive in ARCHIVES), *others]


def batches(root: Path) -> list[Path | None]:
    """Return the paths of ImageNet32's batches, with None for each missing one."""
    there = ([place / name for place in places(root)] for name in BATCHES)
    return [next((path for path in paths if path.is_file()), None) for paths in there]


def has_batches(root: Path) -> bool:
    return all(batches(root))


@data_set(
    title="ImageNet32",
    size=32,
    padding=4,
    folders=("imagenet32", "imagenet32x32", "imagenet1k32x32", "downsampledimagenet32x32"),
    archived=has_batches,
    **ABOUT,
)
def imagenet32(root: Path, _download: bool, verify: bool) -> Read:
    """Read ImageNet at 32×32 pixels (Chrabaszcz et al. 2017) from ten training batches and a validation batch.

    The images take 3.9 GB of memory.
    """
    base = root / "imagenet32"
    files = [path for path in batches(root) if path is not None]
    if len(files) < len(BATCHES):
        lost = BATCHES[batches(root).index(None)]
        advice = f"get {ARCHIVES[0]}.zip and {ARCHIVES[1]}.zip from image-net.org/download-images.php"
        where = f"ImageNet32's {lost} is not in {', '.join(map(str, places(root)))}"
        raise DataError(f"{where}: {advice} (an account is needed) and unpack them into {base}")
    train = unpickled(files[:10], 1000, first=1)
    test = unpickled(files[10:], 1000, first=1)
    counts = len(train[0]), len(test[0])
    if verify and counts != IMAGES:
        raise DataError(f"{base} holds {counts} training and test images instead of {IMAGES}")
    return train, test, str(base)
