"""Imagenette."""

import gzip
import re
import tarfile
from collections.abc import Iterator
from pathlib import Path

lazy from torchvision.datasets import utils

from unlocked.errors import DataError
from unlocked.vision.data import disk_cache, images
from unlocked.vision.data.files import explain_unreadable, fetch
from unlocked.vision.data.registry import DATASETS, Read, data_set

URL = "https://s3.amazonaws.com/fast-ai-imageclas"
ARCHIVES = {  # largest images first, with the MD5 sums that torchvision lists
    "imagenette2.tgz": "fe2fc210e6bb7c5664d602c3cd71e612",
    "imagenette2-320.tgz": "3df6f0d01a2c9592104656642f5e78a3",
    "imagenette2-160.tgz": "e793b78cc4c9e9a4ccc0c1155377a412",
}
FOLDERS = ("imagenette2", "imagenette", "imagenette2320", "imagenette320", "imagenette2160", "imagenette160")
NAMES = (
    "tench|n01440764",
    "englishspringer|n02102040",
    "cassetteplayer|n02979186",
    "chainsaw|n03000684",
    "church|n03028079",
    "frenchhorn|n03394916",
    "garbagetruck|n03417042",
    "gaspump|n03425413",
    "golfball|n03445777",
    "parachute|n03888257",
)


def _find_archive(root: Path) -> Path | None:
    """Return the archive with the largest images, in `root` or a folder named after the data set; None if none."""
    paths = (place / name for name in ARCHIVES for place in (root, *images.find_named_folders(root, FOLDERS)))
    return next((path for path in paths if path.is_file()), None)


@data_set(
    title="Imagenette",
    classes=10,
    size=224,
    train=9469,
    test=3925,
    mean=(0.485, 0.456, 0.406),  # mean and std of ImageNet
    std=(0.229, 0.224, 0.225),
    in_memory=False,
    folders=FOLDERS,
    tested=("val", "test"),
    names=NAMES,
    editions=(160, 320),
    packed=_find_archive,
    benchmark=True,
)
def imagenette(root: Path, download: bool, verify: bool) -> Read:
    """Read Imagenette (Howard 2019), ten classes of ImageNet, from its archive, which is downloaded if it is missing.

    `images.find` finds unpacked archives and copies. This function is only called if there are none.
    """
    full = next(iter(ARCHIVES))
    archive = _find_archive(root) or root / full
    if not archive.is_file():
        missing = f"Imagenette is not in {root}"
        advice = f"put {URL}/{full} there, packed or unpacked"
        fetch(download, missing, advice, lambda: utils.download_url(f"{URL}/{full}", str(root), md5=ARCHIVES[full]))
    if verify and not utils.check_integrity(str(archive), md5 := ARCHIVES[archive.name]):
        raise DataError(f"{archive} is damaged: its MD5 must be {md5}; delete it to fetch it anew")
    folder = disk_cache.load_path(
        [str(archive)], archive.parent, ("imagenette", ""), lambda new: _unpack(archive, new), Path
    )
    if folder is None:
        raise DataError(f"{archive}: needs {archive.stat().st_size / 1e9:.1f} GB free beside it, to unpack its images")
    if (copy := images.find(DATASETS["imagenette"], folder)) is None:
        raise DataError(f"{archive} has no images in train/<class>/ and val/<class>/")
    return copy.read(verify)


def _unpack(archive: Path, folder: Path) -> None:
    """Write the images of an archive into `folder`. Nothing else is written, and nothing outside the folder."""
    folder.mkdir()
    for name, content in _read_images(archive):
        path = folder / "imagenette" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)


def _read_images(archive: Path) -> Iterator[tuple[str, bytes]]:
    """Yield the name, `<part>/<class>/<file>`, and the bytes of each image in an archive."""
    # Unlike `tarfile`'s streams, `gzip` notices if a file is cut off.
    with explain_unreadable(archive), gzip.open(archive) as stream, tarfile.open(fileobj=stream, mode="r|") as members:
        for member in members:
            name = re.search(r"(?:^|/)((train|val)/\w+/\w+\.\w+)$", member.name)
            if name and member.isfile() and (file := members.extractfile(member)):
                yield name[1], file.read()
