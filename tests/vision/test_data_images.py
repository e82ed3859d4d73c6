"""Tests data sets as hubs ship them and people keep them: found, compared with the original, and decoded once."""

import dataclasses
import errno
import io
import json
import os
import threading
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from PIL import Image

from unlocked.vision import data
from unlocked.vision.data import disk_cache

LABELS = [3, 0, 9, 1]


def pictures(count: int, size: int = 32, seed: int = 0) -> np.ndarray:
    return np.random.default_rng(seed).integers(0, 256, (count, size, size, 3), dtype=np.uint8)


def encoded(pixels: np.ndarray, form: str = "PNG", mode: str = "RGB") -> bytes:
    file = io.BytesIO()
    Image.fromarray(pixels).convert(mode).save(file, form)
    return file.getvalue()


def write_parquet(path: Path, images: np.ndarray, labels: list, image: str = "img", form: str = "PNG") -> None:
    """Write one shard in the format of the Hugging Face hub."""
    path.parent.mkdir(parents=True, exist_ok=True)
    rows = [{"bytes": encoded(pixels, form), "path": f"{row}.png"} for row, pixels in enumerate(images)]
    names = {"info": {"features": {image: {"_type": "Image"}, "label": {"names": ["a"], "_type": "ClassLabel"}}}}
    table = pa.table({image: rows, "label": labels})
    pq.write_table(table.replace_schema_metadata({"huggingface": json.dumps(names)}), path)


def write_arrow(path: Path, images: np.ndarray, labels: list) -> None:
    """Write one shard in the format in which the hub's library `datasets` saves it."""
    path.parent.mkdir(parents=True, exist_ok=True)
    table = pa.table({"image": [{"bytes": encoded(pixels), "path": None} for pixels in images], "label": labels})
    with pa.OSFile(str(path), "wb") as file, pa.ipc.new_stream(file, table.schema) as stream:
        stream.write_table(table)


def write_image(path: Path, pixels: np.ndarray, **how: Any) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(encoded(pixels, **how))


def served(split: Any) -> np.ndarray:
    return split.images.permute(0, 2, 3, 1).numpy()


@pytest.fixture(autouse=True)
def cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return tmp_path / "cache" / "unlocked"


@pytest.mark.parametrize(
    ("train", "test"),
    [
        (["cifar10/train-00000-of-00002.parquet", "cifar10/train-00001-of-00002.parquet"], "cifar10/test.parquet"),
        (["CIFAR-10/plain_text/train-00000-of-00001.parquet"], "CIFAR-10/plain_text/test-00000-of-00001.parquet"),
        (["cifar10/plain_text/train/0000.parquet"], "cifar10/plain_text/test/0000.parquet"),
        (
            ["datasets--uoft-cs--cifar10/snapshots/0b2714/data/train.parquet"],
            "datasets--uoft-cs--cifar10/snapshots/0b2714/data/validation.parquet",
        ),
    ],
)
def test_parquet_of_the_hub(tmp_path: Path, train: list[str], test: str) -> None:
    """Shards are found wherever the hub's tools put them, and read in order. PNG images keep the original's pixels."""
    images = pictures(6)
    for name, part in zip(train, np.split(np.arange(4), len(train)), strict=True):
        write_parquet(tmp_path / name, images[part], [LABELS[i] for i in part])
    write_parquet(tmp_path / test, images[4:], [5, 6])
    read = data.load("cifar10", tmp_path, download=False)
    assert np.array_equal(served(read.train), images[:4])
    assert np.array_equal(served(read.test), images[4:])
    assert (read.train.labels.tolist(), read.test.labels.tolist()) == (LABELS, [5, 6])
    assert (read.classes, read.copies, read.train.padding) == (10, "4 of 50000 images", 4)
    assert read.source == f"CIFAR-10, {read.copies}, in {(tmp_path / test).parent}".removesuffix("/test")


def test_copies_are_called_so(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The description says if images were compressed or are incomplete.

    A complete copy without loss has no such note.
    """
    for part, seed in (("train", 0), ("test", 1)):
        write_parquet(tmp_path / "cifar10" / f"{part}.parquet", pictures(4, seed=seed), LABELS, "image", "JPEG")
    read = data.load("cifar10", tmp_path, download=False)
    assert read.copies == "JPEG copies, 4 of 50000 images"
    assert read.source == f"CIFAR-10, {read.copies}, in {tmp_path / 'cifar10'}"
    assert data.load("cifar10", tmp_path / "cifar10", download=False).checksum == read.checksum
    monkeypatch.setitem(data.DATASETS, "cifar10", dataclasses.replace(data.DATASETS["cifar10"], train=4))
    assert data.load("cifar10", tmp_path).copies == "JPEG copies"
    for part in ("train", "test"):
        write_parquet(tmp_path / "cifar10" / f"{part}.parquet", pictures(4), LABELS)
    read = data.load("cifar10", tmp_path)
    assert (read.copies, read.source) == ("", str(tmp_path / "cifar10"))


def test_lost_files_of_a_table(tmp_path: Path, refused) -> None:
    """An incomplete download raises an error, unless `verify=False` allows it as a subset."""
    for name in ("train-00003-of-00005", "train-00001-of-00005", "test-00000-of-00001"):
        write_parquet(tmp_path / "cifar10" / f"{name}.parquet", pictures(2), [0, 9])
    refused(data.load, "cifar10", tmp_path, parts=("train-00001-of-00005", "2 of 5 such files", "verify_data=false"))
    assert len(data.load("cifar10", tmp_path, verify=False).train) == 4


def test_folders_of_classes_as_kaggle_ships_them(tmp_path: Path) -> None:
    """Classes have the order of CIFAR-10's own labels. The same pixels have the same checksum in any format."""
    images = pictures(6)
    names = ["airplane", "airplane", "bird", "bird", "truck", "truck"]
    for part in ("train", "test"):
        for number, (pixels, name) in enumerate(zip(images, names, strict=True)):
            write_image(tmp_path / "cifar10" / "cifar10" / part / name / f"{number:04d}.png", pixels)
    read = data.load("cifar10", tmp_path, download=False)
    assert np.array_equal(served(read.train), images)
    assert read.test.labels.tolist() == [0, 0, 1, 1, 2, 2]
    for part in ("train", "test"):
        write_parquet(tmp_path / "hub" / "cifar10" / f"{part}.parquet", images, read.test.labels.tolist())
    assert data.load("cifar10", tmp_path / "hub", download=False).checksum == read.checksum


def test_tiny_imagenet(tmp_path: Path, refused) -> None:
    """Stanford's folders are read.

    A copy with smaller images has their size, and asking for more pixels is an error.
    """
    images = pictures(4, 64)
    base = tmp_path / "tiny-imagenet-200"
    for number, name in enumerate(("n02", "n02", "n01", "n01")):
        write_image(base / "train" / name / "images" / f"{name}_{number}.JPEG", images[number], form="PNG")
        write_image(base / "val" / "images" / f"val_{number}.JPEG", images[number], form="PNG")
    rows = [f"val_{number}.JPEG\t{name}\t0\t0\t62\t62\n" for number, name in enumerate(("n02", "n01", "n01", "n02"))]
    (base / "val" / "val_annotations.txt").write_text("".join(rows))
    (base / "test" / "images").mkdir(parents=True)
    read = data.load("tiny_imagenet", tmp_path)
    assert np.array_equal(served(read.train), images[[2, 3, 0, 1]])
    assert (read.train.labels.tolist(), read.test.labels.tolist()) == ([0, 0, 1, 1], [1, 0, 0, 1])
    assert (read.size, read.classes, read.train.padding, read.copies) == (64, 2, 8, "2 of 200 classes")
    half = data.load("tiny_imagenet", tmp_path, size=32)
    assert (half.size, half.train.padding, half.source) == (32, 4, f"Tiny ImageNet, 2 of 200 classes, in {base}")
    for part in ("train", "valid"):
        write_parquet(tmp_path / "small" / "tiny_imagenet32" / f"{part}.parquet", pictures(4), LABELS, "image", "JPEG")
    small = data.load("tiny_imagenet", tmp_path / "small")
    assert (small.size, small.train.padding, small.copies) == (32, 4, "copies at 32 pixels, 10 of 200 classes")
    assert small.checksum == data.load("tiny_imagenet", tmp_path / "small", size=32).checksum
    refused(data.load, "tiny_imagenet", tmp_path / "small", size=64, parts=("data.size = 64", "set data.size=32"))
    refused(data.load, "tiny_imagenet", tmp_path / "nowhere", parts=("tiny-imagenet-200", "unpack"))


def test_cifar100_of_the_hub_has_its_fine_labels(tmp_path: Path) -> None:
    table = pa.table({"img": [*map(encoded, pictures(2))], "coarse_label": [0, 13], "fine_label": [4, 99]})
    (tmp_path / "cifar100" / "cifar100").mkdir(parents=True)
    for part in ("train", "test"):
        pq.write_table(table, tmp_path / "cifar100" / "cifar100" / f"{part}-00000-of-00001.parquet")
    read = data.load("cifar100", tmp_path, download=False)
    assert (read.train.labels.tolist(), read.classes) == ([4, 99], 100)


def test_arrow_files(tmp_path: Path) -> None:
    """The files are those that `save_to_disk` writes."""
    for part in ("train", "test"):
        write_arrow(tmp_path / "cifar10" / part / "data-00000-of-00001.arrow", pictures(4), LABELS)
    read = data.load("cifar10", tmp_path, download=False)
    assert np.array_equal(served(read.train), pictures(4))
    assert read.test.labels.tolist() == LABELS


def test_imagenet32_and_fashion_mnist_of_the_hub(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """ImageNet32 is tested on its validation part, because its test part has no labels.

    Grey images have one channel.
    """
    monkeypatch.setattr(data.fashion_mnist, "DEBIAN", tmp_path / "debian")
    for part, labels in (("train", [0, 999]), ("validation", [5, 6]), ("test", [-1, -1])):
        write_parquet(tmp_path / "imagenet-1k-32x32" / "data" / f"{part}-00000-of-00001.parquet", pictures(2), labels)
    read = data.load("imagenet32", tmp_path)
    assert (read.train.labels.tolist(), read.test.labels.tolist(), read.classes) == ([0, 999], [5, 6], 1000)
    for part in ("train", "test"):
        write_parquet(tmp_path / "fashion_mnist" / f"{part}.parquet", pictures(2, 28)[..., 0], [0, 9], "image")
    read = data.load("fashion_mnist", tmp_path, download=False)
    assert np.array_equal(read.train.images[:, 0], pictures(2, 28)[..., 0])
    assert (read.channels, read.classes) == (1, 10)


def test_imagenet_of_the_hub_is_unpacked_once(tmp_path: Path) -> None:
    """The unpacked files contain exactly the hub's bytes."""
    images = pictures(4, 40)
    folder = tmp_path / "imagenet-1k" / "data"
    for part, form in (("train", "JPEG"), ("validation", "JPEG")):
        write_parquet(folder / f"{part}-00000-of-00001.parquet", images, [7, 2, 7, 0], "image", form)
    read = data.load("imagenet", tmp_path, size=16)
    assert read.train.labels.tolist() == [0, 2, 7, 7]
    assert [Path(file).read_bytes() for file in read.train.files] == [encoded(images[i], "JPEG") for i in (3, 1, 0, 2)]
    assert (read.classes, read.copies) == (8, "copies at 40 pixels, 8 of 1000 classes")
    assert data.load("imagenet", tmp_path, size=16).train.files == read.train.files


def test_imagenet_of_kaggle(tmp_path: Path, refused) -> None:
    """The competition's archive has the classes of its validation images in a table several folders above."""
    base = tmp_path / "one" / "imagenet-object-localization-challenge"
    inner = base / "ILSVRC" / "Data" / "CLS-LOC"
    (base / "ILSVRC" / "Annotations" / "CLS-LOC" / "train" / "n01").mkdir(parents=True)
    (base / "ILSVRC" / "Annotations" / "CLS-LOC" / "val").mkdir()
    for number, name in enumerate(("n02", "n01")):
        write_image(inner / "train" / name / f"{name}_5.JPEG", pictures(1)[0])
        write_image(inner / "val" / f"ILSVRC2012_val_0000000{number}.JPEG", pictures(1)[0])
    refused(data.load, "imagenet", tmp_path / "one", parts=(inner / "val", "a folder for each class"))
    rows = "ImageId,PredictionString\nILSVRC2012_val_00000001,n01 85 1 499 272 \nILSVRC2012_val_00000000,n02 1 2 3 4 \n"
    (base / "LOC_val_solution.csv").write_text(rows)
    read = data.load("imagenet", tmp_path / "one")
    assert (read.train.labels.tolist(), read.test.labels.tolist()) == ([0, 1], [1, 0])


LEFT_BEHIND = (
    ".DS_Store",
    "._0.png",
    "Thumbs.db",
    "notes.txt",
    ".ipynb_checkpoints/0-checkpoint.png",
    "__MACOSX/._0.png",
    "@eaDir/0.png",
    "lost+found/0.png",
)


def test_odd_files(tmp_path: Path) -> None:
    """Files left by operating systems and notebooks are ignored. Suffixes and colour modes of images may vary."""
    grey = pictures(1)[0, ..., 0]
    size = {"cifar10": 32, "imagenet": 224}
    for name, (part, held) in {"cifar10": ("train", "test"), "imagenet": ("train", "val")}.items():
        for place in (part, held, f"{part}/cat", f"{held}/dog"):
            for odd in LEFT_BEHIND:
                write_image(tmp_path / name / place / odd, grey)
        for place in (f"{part}/dog", f"{part}/cat", f"{held}/cat", f"{held}/dog"):
            write_image(tmp_path / name / place / "0.PNG", grey)
            write_image(tmp_path / name / place / "1.JPG", pictures(1)[0], form="JPEG", mode="CMYK")
        read = data.load(name, tmp_path, download=False)
        assert (read.train.labels.tolist(), read.classes) == ([0, 0, 1, 1], 2)
        images, _ = read.train.batch([0, 1])
        assert images.shape == (2, 3, size[name], size[name])


WHOLE, SMALL = (encoded(pictures(1, size)[0]) for size in (32, 8))


@pytest.mark.parametrize(
    ("content", "reason"), [(b"", "0 bytes are no image"), (WHOLE[:900], "truncated"), (SMALL, "8 × 8")]
)
def test_damaged_images_are_named(tmp_path: Path, refused, content: bytes, reason: str) -> None:
    """The error names the file, or the row of a table. Nothing is kept of images that were only partly decoded."""
    for part in ("train", "test"):
        for name in ("a", "b"):
            write_image(tmp_path / "cifar10" / part / name / "0.png", pictures(1)[0])
    path = tmp_path / "cifar10" / "train" / "b" / "0.png"
    path.write_bytes(content)
    refused(data.load, "cifar10", tmp_path, parts=(path, reason))
    path.write_bytes(encoded(pictures(1)[0]))
    assert len(data.load("cifar10", tmp_path).train) == 2
    rows = {"image": [encoded(pictures(1)[0]), content], "label": [0, 1]}
    for part in ("train", "val"):
        (tmp_path / "tinyimagenet").mkdir(exist_ok=True)
        pq.write_table(pa.table(rows), tmp_path / "tinyimagenet" / f"{part}.parquet")
    refused(data.load, "tiny_imagenet", tmp_path, parts=("train.parquet, row 1", reason))


def test_tables_that_lack_something(tmp_path: Path, refused) -> None:
    for part in ("train", "test"):
        write_parquet(tmp_path / "cifar10" / f"{part}.parquet", pictures(2), [3, 10])
    refused(data.load, "cifar10", tmp_path, parts=(tmp_path / "cifar10", "has 11 classes"))
    pq.write_table(pa.table({"img": [b""]}), tmp_path / "cifar10" / "train.parquet")
    refused(data.load, "cifar10", tmp_path, parts=("train.parquet", "one of labels, and has img"))
    (tmp_path / "cifar10" / "train.parquet").write_bytes(b"PAR1")
    refused(data.load, "cifar10", tmp_path, parts=("train.parquet", "damaged"))


def test_epochs_and_costs_count_the_images_that_are_there(tmp_path: Path, tiny_run, refused) -> None:
    """A run on a part of a data set has the id of the run on all of it.

    A batch that is larger than the number of available images raises an error only when the run is trained.
    """
    for part, count in (("train", 40), ("test", 6)):
        write_parquet(tmp_path / "cifar10" / f"{part}.parquet", pictures(count), [row % 4 for row in range(count)])
    settings = {"data.name": "cifar10", "data.test_limit": None, "model.name": "resnet18", "optim.epochs": 2.0}
    whole = tiny_run(settings | {"runtime.data_root": str(tmp_path), "optim.batch_size": 5})
    run = whole.with_local_data()
    assert (run.id, run.data.images, run.data.test_images) == (whole.id, 40, 6)
    assert (run.total_gradients, whole.total_gradients) == (16, 20_000)
    assert run.estimate().seconds < whole.estimate().seconds / 100
    assert run.settings() == whole.settings()
    few = tiny_run(settings | {"runtime.data_root": str(tmp_path), "optim.batch_size": 64}).with_local_data()
    refused(few.check_data, parts=("optim.batch_size = 64", "40 images"))


@pytest.fixture
def small(tmp_path: Path) -> Path:
    """Return the folder of a copy of CIFAR-10 with four images per part."""
    for part in ("train", "test"):
        write_parquet(tmp_path / "cifar10" / f"{part}.parquet", pictures(4), LABELS)
    return tmp_path / "cifar10"


def test_images_are_decoded_once_and_anew_after_a_change(small: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Several jobs that start at the same time decode the images only once."""
    said: list[str] = []
    monkeypatch.setattr(disk_cache, "say", said.append)
    jobs = [threading.Thread(target=data.load, args=("cifar10", small.parent)) for _ in range(4)]
    for job in jobs:
        job.start()
    for job in jobs:
        job.join()
    assert len(said) == 2, said
    before = data.load("cifar10", small.parent)
    write_parquet(small / "train.parquet", pictures(4, seed=1), LABELS)
    after = data.load("cifar10", small.parent)
    assert len(said) == 3
    assert before.checksum != after.checksum
    assert np.array_equal(served(before.train), pictures(4))
    assert np.array_equal(served(after.train), pictures(4, seed=1))
    assert len([*(small / disk_cache.FOLDER).glob("*.npy")]) == 2


@pytest.mark.parametrize("number", [errno.ENOSYS, errno.ENOLCK, errno.EOPNOTSUPP])
def test_drives_without_locks(small: Path, monkeypatch: pytest.MonkeyPatch, number: int) -> None:
    """A lock file that a vanished machine has left holds up nobody."""

    def refuse(*_: object) -> None:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr("fcntl.flock", refuse)
    (small / disk_cache.FOLDER).mkdir()
    (small / disk_cache.FOLDER / "lock").write_text("1\nanother machine\n")
    assert np.array_equal(served(data.load("cifar10", small.parent).train), pictures(4))
    assert len([*(small / disk_cache.FOLDER).glob("*.npy")]) == 2


def test_read_only_folders_and_full_disks(small: Path, cache: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Decoded images are stored in the user's cache if their folder is read-only. A full disk does not stop loading."""
    small.chmod(0o555)
    before = data.load("cifar10", small.parent)
    assert len([*cache.rglob("*.npy")]) == 2
    assert not (small / disk_cache.FOLDER).exists()
    os.truncate(next(cache.rglob("train-*.npy")), 200)

    def full(*_: object) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(np, "save", full)
    assert data.load("cifar10", small.parent).checksum == before.checksum
    assert not [*cache.rglob("*.partial")]
