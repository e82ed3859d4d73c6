"""Fashion-MNIST."""

import gzip
import hashlib
from pathlib import Path

import numpy as np

from unlocked.errors import DataError
from unlocked.vision.data import hub, images
from unlocked.vision.data.files import explain_unreadable, fetch
from unlocked.vision.data.registry import Read, data_set

MAX_FILE_BYTES = 50_000_000  # limit for the bytes of an unpacked file; the largest has 47 million
DEBIAN = Path("/usr/share/datasets/fashion-mnist")  # of Debian's package dataset-fashion-mnist

# SHA-256 of the unpacked files. Debian's and torchvision's archives only differ in the name and time in their gzip
# headers, so their unpacked files are identical.
FILES = {
    "train-images-idx3-ubyte.gz": "c59f468a2f672dc815687fe0f83887768d799fd8a3f3276145d20f83aa44d888",
    "train-labels-idx1-ubyte.gz": "bad3541b69d912435c50bb6ba87bec294ff4f6a2e1246121d8633921760443d9",
    "t10k-images-idx3-ubyte.gz": "5b4141f0afbad91edebe8549f8fcffe087ea10ca49f1dbef5c9a5cd8815ce37b",
    "t10k-labels-idx1-ubyte.gz": "0402a96d92fd2663957122ceb108a494c5af83dab82d92729df917d7dec38c34",
}
NAMES = (
    "tshirt|tshirttop",
    "trouser|trousers",
    "pullover",
    "dress",
    "coat",
    "sandal|sandals",
    "shirt",
    "sneaker|sneakers",
    "bag",
    "ankleboot|ankleboots",
)


def find_files(root: Path) -> list[Path]:
    """Return the four files, compressed or not, from the first folder that has them all; empty if none does."""
    for place in (root / "FashionMNIST" / "raw", DEBIAN, *images.list_archive_folders(root, ["fashionmnist"])):
        files = [place / name if (place / name).is_file() else place / name.removesuffix(".gz") for name in FILES]
        if all(path.is_file() for path in files):
            return files
    return []


@data_set(
    title="Fashion-MNIST",
    classes=10,
    size=28,
    train=60_000,
    test=10_000,
    mean=(0.2860,),  # mean and std of the training images, computed in float64
    std=(0.3530,),
    padding=2,
    folders=("fashionmnist",),
    names=NAMES,
    archived=find_files,
    benchmark=True,
)
def fashion_mnist(root: Path, download: bool, verify: bool) -> Read:
    """Read Fashion-MNIST (Xiao et al. 2017) from its four published files. Without them, download a copy."""
    if not (files := find_files(root)):
        place = root / "FashionMNIST" / "raw"
        missing = f"Fashion-MNIST is not in {place} and {DEBIAN}"
        advice = f"apt-get install dataset-fashion-mnist, or put its four .gz files into {place}"
        return fetch(download, missing, advice, lambda: hub.download_copy("fashion_mnist", root, verify))
    place = files[0].parent
    arrays = [read_idx(path, sha256 if verify else None) for path, sha256 in zip(files, FILES.values(), strict=True)]
    for part, pixels, labels in (("train", arrays[0], arrays[1]), ("t10k", arrays[2], arrays[3])):
        if pixels.ndim != 3 or labels.shape != pixels.shape[:1] or labels.max(initial=0) > 9:
            raise DataError(f"{place / part}-*: images {pixels.shape} and labels {labels.shape} do not belong together")
    return (arrays[0][:, None], arrays[1]), (arrays[2][:, None], arrays[3]), str(place)


def read_idx(path: Path, sha256: str | None) -> np.ndarray:
    """Read a uint8 array from a file in LeCun's IDX format, compressed with gzip or not.

    The format: two zero bytes, the data type, the number of dimensions, their sizes (big-endian, 4 bytes), the values.
    If `sha256` is given, the uncompressed content must have this checksum.
    """
    with explain_unreadable(path):
        with gzip.open(path) if path.suffix == ".gz" else path.open("rb") as file:
            content = file.read(MAX_FILE_BYTES + 1)
        if len(content) > MAX_FILE_BYTES:
            raise ValueError(f"it unpacks to more than {MAX_FILE_BYTES} bytes")
        if sha256 is not None and hashlib.sha256(content).hexdigest() != sha256:
            raise ValueError("its SHA-256 is not that of the published file")
        if content[:3] != b"\0\0\x08":
            raise ValueError("it does not begin like an IDX file of bytes")
        shape = np.frombuffer(content, ">u4", content[3], offset=4).tolist()
        # Copied, because torch needs writable memory.
        return np.frombuffer(content, np.uint8, offset=4 + 4 * content[3]).reshape(shape).copy()
