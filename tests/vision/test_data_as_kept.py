"""Tests copies of data sets with unusual names, folders or formats: they are read, or a one-line error says why not."""

import dataclasses
import pickle
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from PIL import Image

from unlocked.vision import data
from vision.test_data_images import pictures, served, write_image, write_parquet


@pytest.fixture(autouse=True)
def alone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(data.fashion_mnist, "DEBIAN", tmp_path / "debian")


def folders(base: Path, names: list[str], parts: tuple[str, str] = ("train", "test"), **how: Any) -> None:
    """Write an image for each class into both parts of a data set."""
    for part in parts:
        for name, pixels in zip(names, pictures(len(names), **how), strict=True):
            write_image(base / part / name / "0.png", pixels)


def test_sixteen_bits(tmp_path: Path, refused) -> None:
    """Grey images with 16 bits are scaled to 8. Images with 32 bits raise an error."""
    values = np.arange(784, dtype=np.uint16).reshape(28, 28) * 80
    for part in ("train", "test"):
        path = tmp_path / "fashion-mnist" / part / "0" / "0.png"
        path.parent.mkdir(parents=True)
        Image.fromarray(values).save(path)
    read = data.load("fashion_mnist", tmp_path, download=False)
    assert np.array_equal(read.train.images[0, 0], values // 257)
    Image.fromarray(values.astype(np.float32)).save(path.with_suffix(".tif"))
    refused(data.load, "fashion_mnist", tmp_path, parts=(path.with_suffix(".tif"), "save it with 8"))


def test_classes_are_those_of_both_parts(tmp_path: Path) -> None:
    """A subset that is sorted by class may lack some classes in one part, so the classes of both parts count."""
    for part, labels in (("train", [0, 1]), ("test", [0, 9])):
        write_parquet(tmp_path / "cifar10" / f"{part}.parquet", pictures(2), labels)
    assert data.load("cifar10", tmp_path).classes == 10


@pytest.mark.parametrize(
    ("train", "reason"),
    [
        (["train-00000-of-00005-1359597a978bc4fa"], "1 of 5 such files"),
        (["train-00000-of-00001", "train-00000-of-00001 (1)"], "are the same part"),
        (["train-00000-of-00002", "train-00000-of-00002 (1)"], "are the same part"),
    ],
)
def test_tables_of_a_browser(tmp_path: Path, refused, train: list[str], reason: str) -> None:
    for name in (*train, "test-00000-of-00001-70d52db3c749a935"):
        write_parquet(tmp_path / "cifar10" / f"{name}.parquet", pictures(2), [0, 9])
    refused(data.load, "cifar10", tmp_path, parts=(train[0], reason))


def test_another_data_set_is_not_read_as_this_one(tmp_path: Path, refused) -> None:
    """Another data set is recognised by the name of its folder, or by its number of classes."""
    folders(tmp_path / "imagenet" / "tiny-imagenet-200", ["n01", "n02"], ("train", "val"), size=64)
    refused(data.load, "imagenet", tmp_path, parts=("ImageNet is not",))
    folders(tmp_path / "imagenet" / "imagenette2", ["n01", "n02"], ("train", "val"))
    assert data.load("imagenet", tmp_path).copies == "copies at 32 pixels, 2 of 1000 classes"
    folders(tmp_path / "cifar10" / "cifar100", [f"c{number}" for number in range(12)])
    refused(data.load, "cifar10", tmp_path, download=False, parts=("CIFAR10 is not",))
    (tmp_path / "cifar10" / "cifar100").rename(tmp_path / "cifar10" / "images")
    refused(data.load, "cifar10", tmp_path, download=False, parts=("has 12 classes, and CIFAR-10 10",))


@pytest.mark.parametrize(("form", "said"), [("JPEG", "JPEG copies"), ("WEBP", "WebP copies"), ("PNG", "")])
def test_one_part_that_was_compressed_again(tmp_path: Path, monkeypatch, form: str, said: str) -> None:
    monkeypatch.setitem(data.DATASETS, "cifar10", dataclasses.replace(data.DATASETS["cifar10"], train=10))
    folders(tmp_path / "cifar10", [*map(str, range(10))])
    for number in range(10):
        write_image(tmp_path / "cifar10" / "test" / str(number) / "0.png", pictures(1)[0], form=form)
    assert data.load("cifar10", tmp_path).copies == said


def test_a_link_that_leads_nowhere_and_one_that_leads_back(tmp_path: Path, refused) -> None:
    folders(tmp_path / "cifar10", ["cat", "dog"])
    (tmp_path / "cifar10" / "train" / "cat" / "back").symlink_to("..")
    assert len(data.load("cifar10", tmp_path).train) == 2
    lost = tmp_path / "cifar10" / "train" / "cat" / "00.png"
    lost.symlink_to("/nowhere")
    refused(data.load, "cifar10", tmp_path, parts=(lost, "No such file"))


@pytest.mark.parametrize(
    "place", ["cifar10/cifar-10-batches-py", "cifar-10-python/cifar-10-batches-py", "cifar10", "cifar-10-batches-py"]
)
def test_archives_that_were_unpacked_elsewhere(tmp_path: Path, place: str) -> None:
    (tmp_path / place).mkdir(parents=True)
    for name in data.cifar.FILES[10]:
        batch = {"data": np.zeros((2, 3072), np.uint8), "labels": [0, 1]}
        (tmp_path / place / name).write_bytes(pickle.dumps(batch, 2))
    for root in (tmp_path, tmp_path / place):
        assert len(data.load("cifar10", root, download=False, verify=False).train) == 10


@pytest.mark.parametrize("parts", [("training", "testing"), ("training_set", "test_set"), ("Train", "Eval")])
def test_other_names_of_the_parts(tmp_path: Path, parts: tuple[str, str]) -> None:
    folders(tmp_path / "cifar10", ["cat", "dog"], parts)
    assert np.array_equal(served(data.load("cifar10", tmp_path).test), pictures(2))


def test_links_from_the_usual_names_count_once(tmp_path: Path) -> None:
    """Links such as `train`, which people add beside the folders of an archive, do not add the images again."""
    folders(tmp_path / "cifar10", ["cat", "dog"], ("ILSVRC2012_img_train", "ILSVRC2012_img_val"))
    for part in ("train", "val"):
        (tmp_path / "cifar10" / part).symlink_to(f"ILSVRC2012_img_{part}")
    (tmp_path / "cifar10" / "eval" / "plots").mkdir(parents=True)
    read = data.load("cifar10", tmp_path)
    assert (len(read.train), len(read.test)) == (2, 2)


def test_validation_images_without_their_classes(tmp_path: Path, refused) -> None:
    folders(tmp_path / "tiny-imagenet-200", ["n01", "n02"], ("train", "test"), size=64)
    write_image(tmp_path / "tiny-imagenet-200" / "val" / "images" / "val_0.JPEG", pictures(1, 64)[0])
    refused(data.load, "tiny_imagenet", tmp_path, parts=("val_annotations.txt is not beside it",))


@pytest.mark.parametrize(
    ("name", "classes"),
    [("cifar10", ["plane", "Car", "bird", "cat"]), ("fashion_mnist", ["T-shirt_top", "Dress", "Shirt", "Ankle boot"])],
)
def test_classes_have_the_order_of_the_labels(tmp_path: Path, name: str, classes: list[str]) -> None:
    """Labels have the order of the original data set, not the alphabetical order of the class names."""
    folders(tmp_path / name, classes)
    labels = data.load(name, tmp_path, download=False).train.labels.tolist()
    assert labels == [classes.index(one) for one in sorted(classes)]
