"""Tests users' own images: any files and folders load as a viewer shows them, with settings alone."""

import hashlib
import io
import json
import re
import struct
import unicodedata

import numpy as np
import pytest
import torch
from PIL import Image, ImageCms

from scales import run_from
from unlocked import cli
from unlocked.errors import DataError
from unlocked.planning.config import ROOT
from unlocked.vision.data import DATASETS, describe_local_copy, disk_cache, load, splits, viewer
from unlocked.vision.data.registry import data_set
from vision.test_data_images import pictures, served, write_image, write_parquet

PARTS = ("train", "test")
CORNERS = np.array([[[255, 0, 0], [0, 255, 0]], [[0, 0, 255], [255, 255, 255]]], np.uint8)
PHOTO = Image.fromarray(CORNERS.repeat(32, 0).repeat(48, 1))  # 96 × 64


@pytest.fixture(autouse=True)
def _cache(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))


@pytest.fixture
def register(monkeypatch):
    """Return a function that registers the data set `pets` for this test."""
    monkeypatch.setitem(DATASETS, "pets", None)  # so that monkeypatch removes it afterwards
    del DATASETS["pets"]

    def register(returned=None, **changes):
        about = {"title": "Pets", "classes": 2, "size": 32, "train": 4, "test": 2, "folders": ("pets",)} | changes

        @data_set(**about, mean=(0.5,) * 3, std=(0.25,) * 3)
        def pets(root, _download, _verify):
            """Own images."""
            if returned is None:
                raise DataError(f"Pets are not in {root}")
            return returned

    return register


def saved(image, form, **options):
    file = io.BytesIO()
    image.save(file, form, **options)
    return file.getvalue()


def sign(name):
    """Return the photo with a pixel of its own, as identical images cannot be both trained and tested on."""
    photo = PHOTO.copy()
    photo.putpixel((0, 0), tuple(hashlib.sha256(ascii(name).encode()).digest()[:3]))
    return photo


def put(root, *names, content=None):
    for name in names:
        (root / "pets" / name).parent.mkdir(parents=True, exist_ok=True)
        (root / "pets" / name).write_bytes(saved(sign(name), "PNG") if content is None else content)


def loaded(root, content, name="photo.jpg", size=8):
    """Return the pixels (size, size, 3) that a file has in a batch."""
    put(root, "train/b/0.png", "test/b/0.png")
    put(root, f"train/a/{name}", content=content)
    read = load("folder:pets", root, size=size)
    assert read.train.labels.tolist() == [0, 1]
    return served(read.train)[0].astype(int)


def exif(orientation):
    tags = Image.Exif()
    tags[0x0112] = orientation
    return tags


TURNS = Image.Transpose
STORED = {
    2: TURNS.FLIP_LEFT_RIGHT,
    3: TURNS.ROTATE_180,
    4: TURNS.FLIP_TOP_BOTTOM,
    5: TURNS.TRANSPOSE,
    6: TURNS.ROTATE_90,
    7: TURNS.TRANSVERSE,
    8: TURNS.ROTATE_270,
}


@pytest.mark.parametrize("form", ["JPEG", "PNG", "WEBP", "TIFF"])
@pytest.mark.parametrize("orientation", STORED)
def test_images_are_upright(tmp_path, form, orientation):
    content = saved(PHOTO.transpose(STORED[orientation]), form, exif=exif(orientation))
    assert abs(loaded(tmp_path, content)[::7, ::7] - CORNERS).max() < 12


@pytest.mark.parametrize(
    ("name", "mode", "form", "options"),
    [
        ("A.JPG", "CMYK", "JPEG", {}),
        ("a.jpg", "RGB", "WEBP", {}),
        ("a.gif", "P", "GIF", {"save_all": True, "append_images": [Image.new("P", PHOTO.size)]}),
        ("a.Bmp", "RGB", "BMP", {}),
        ("a.tiff", "CMYK", "TIFF", {"compression": "tiff_lzw"}),
        ("$_57.JPG", "RGB", "JPEG", {"exif": b"Exif\0\0damaged", "icc_profile": b"damaged"}),
        ("download (3)", "P", "PNG", {}),
        ("a.jpg_large", "RGB", "MPO", {"save_all": True, "append_images": [Image.new("RGB", PHOTO.size)]}),
    ],
)
def test_formats_under_any_name(tmp_path, name, mode, form, options):
    content = saved(PHOTO.convert(mode), form, **options)
    assert abs(loaded(tmp_path, content, name)[::7, ::7] - CORNERS).max() < 12


@pytest.mark.parametrize(
    ("image", "form", "options", "grey"),
    [
        (Image.new("L", (5, 3), 90), "PNG", {}, 90),
        (Image.new("1", (1, 1), 1), "BMP", {}, 255),
        (Image.new("RGBA", (20, 30), (255, 0, 0, 0)), "PNG", {}, 255),
        (Image.new("LA", (20, 30), (0, 128)), "PNG", {}, 127),
        (Image.new("P", (20, 30), 0), "GIF", {"transparency": 0}, 255),
        (Image.new("RGB", (20, 30), (1, 2, 3)), "PNG", {"transparency": (1, 2, 3)}, 255),
        (Image.new("I;16", (20, 30), 90 * 257), "PNG", {}, 90),
        (Image.fromarray(np.full((30, 20), 90 * 257, ">u2")), "TIFF", {"exif": exif(6)}, 90),
        (Image.new("F", (20, 30), 0.2), "TIFF", {}, 51),
    ],
)
def test_grey_deep_and_transparent_images(tmp_path, image, form, options, grey):
    assert (loaded(tmp_path, saved(image, form, **options)) == grey).all()


def test_colour_profiles_are_applied(tmp_path):
    """The profile is sRGB's under another name, with red and blue swapped."""
    profile = ImageCms.ImageCmsProfile(ImageCms.createProfile("sRGB")).tobytes()
    profile = profile.replace(b"rXYZ", b"tXYZ").replace(b"bXYZ", b"rXYZ").replace(b"tXYZ", b"bXYZ")
    profile = profile.replace("sRGB".encode("utf-16-be"), "sBGR".encode("utf-16-be"))
    assert abs(loaded(tmp_path, saved(PHOTO, "PNG", icc_profile=profile))[::7, ::7] - CORNERS[..., ::-1]).max() < 3


def test_the_central_square_is_used(tmp_path):
    pixels = np.zeros((20, 100, 3), np.uint8)
    pixels[:, 40:60] = 200
    assert (loaded(tmp_path, saved(Image.fromarray(pixels), "PNG")) == 200).all()


def test_photographs_of_200_million_pixels():
    """Only the header says so, which suffices for Pillow's refusal."""
    content = saved(PHOTO, "JPEG").replace(struct.pack(">HH", 64, 96), struct.pack(">HH", 12240, 16320))
    assert viewer.decode_to_8_bits(viewer.open_image(io.BytesIO(content)), least=128).size == (2040, 1530)
    assert Image.MAX_IMAGE_PIXELS  # other formats are still refused


@pytest.mark.parametrize("form", ["JPEG", "PNG", "GIF"])
def test_truncated_files_show_what_they_have(tmp_path, form):
    content = saved(Image.fromarray(pictures(1, 256)[0]), form)
    whole, cut = (loaded(tmp_path, part) for part in (content, content[: len(content) * 3 // 4]))
    assert np.array_equal(cut[:3], whole[:3])
    assert not np.array_equal(cut[-1], whole[-1])


def test_a_truncated_progressive_file_is_blurred(tmp_path):
    content = saved(PHOTO, "JPEG", progressive=True)
    assert abs(loaded(tmp_path, content[: content.rindex(b"\xff\xda") + 12])[::7, ::7] - CORNERS).max() < 64


def test_other_files_are_ignored_or_left_out_and_named(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(viewer, "list_formats", lambda: ["PNG", "BMP"])
    put(tmp_path, *(f"{part}/{name}/0.png" for part in ("train", "test") for name in "ab"))
    put(tmp_path, "train/a/.hidden.png", "train/a/0.THM", "train/a/0.png_original", "__MACOSX/train/c/0.png")
    put(tmp_path, "train/a/Thumbs.db", "train/a/0.xmp", "train/a/0.png.json", "train.parquet", content=b"BMW, a note")
    assert load("folder:pets", tmp_path).copies == ""
    put(tmp_path, "train/a/1.HEIC", content=b"\0\0\0\x18ftypheic")
    put(tmp_path, "train/a/2.jpg", content=b"<html>")
    put(tmp_path, "train/a/3.jpg", content=b"")
    put(tmp_path, "train/a/4.png", content=saved(PHOTO, "PNG")[:20])
    put(tmp_path, "train/a/5.NEF", "train/loose.png")
    assert describe_local_copy("folder:pets", str(tmp_path)).train == 2  # epochs are counted before anything is decoded
    put(tmp_path, "train/a/6.png", content=saved(PHOTO, "PNG")[:45])
    for _ in range(2):  # decoded, then from the cache
        read = load("folder:pets", tmp_path)
        assert (read.train.labels.tolist(), len(read.train.images), read.copies) == ([0, 1], 2, "7 files left out")
        assert re.search(r"left out 7 files .*1\.HEIC.*pillow-heif", capsys.readouterr().err)


@pytest.mark.parametrize(
    ("train", "test", "others"),
    [
        ("train/{}", "test/{}", ["val/cats/0.png", "train/empty/.keep"]),
        ("pets/Train/{}/2020/May", "pets/valid/{}", ["pets/test/0.png", "preview.png"]),
        ("train/{}", "validation/{}", ["test/unknown/0.png"]),
        ("training_set/{}", "test_set/{}", []),
        ("{}/train", "{}/test", []),
    ],
)
def test_layouts(tmp_path, train, test, others):
    """The test set lacks a class, and spells another one differently."""
    put(tmp_path, *others, *(f"{train.format(name)}/0.png" for name in ("cats", "crows", "émus")))
    put(tmp_path, f"{test.format('cats')}/0.png", f"{test.format('cats')}/1.png")
    put(tmp_path, f"{test.format('émus' if test[0] == '{' else unicodedata.normalize('NFD', 'Émus'))}/0.png")
    read = load("folder:pets", tmp_path)
    assert read.class_names == ("cats", "crows", "émus")
    assert (read.train.labels.tolist(), sorted(read.test.labels.tolist())) == ([0, 1, 2], [0, 0, 2])


@pytest.mark.parametrize("place", ["", "train/", "pets/images/"])
def test_a_fifth_is_held_out_without_a_test_set(tmp_path, place):
    names = ["bus"] * 10 + ["car"] + ["train"] * 2
    for number, (name, pixels) in enumerate(zip(names, pictures(13), strict=True)):
        write_image(tmp_path / "pets" / f"{place}{name}" / f"{number}.png", pixels)
    read = load("folder:pets", tmp_path)
    about = describe_local_copy("folder:pets", str(tmp_path))
    assert read.copies == "a fifth held out for testing"
    assert (about.train, about.test, about.classes) == (len(read.train), len(read.test), 3)
    assert sorted(map(bytes, [*served(read.train), *served(read.test)])) == sorted(map(bytes, pictures(13)))
    images, _ = read.train.batch(range(len(read.train)))
    torch.testing.assert_close(images.mean((0, 2, 3)), torch.zeros(3), atol=1e-4, rtol=0)
    torch.testing.assert_close(images.std((0, 2, 3), correction=0), torch.ones(3), atol=1e-3, rtol=0)


@pytest.mark.parametrize("as_table", [False, True])
def test_an_image_stays_on_its_side_whatever_happens_to_the_others(tmp_path, as_table):
    images = pictures(300, 4)
    sides = []
    for attempt, chosen in enumerate([range(300), range(1, 300), range(0, 300, 3)]):
        folder = tmp_path / str(attempt) / "pets"
        if as_table:
            write_parquet(folder / "train.parquet", images[chosen], [number % 2 for number in chosen])
        else:
            for number in chosen:
                write_image(folder / "ab"[number % 2] / f"{number}.png", images[number])
        read = load("folder:pets", folder.parent, size=4)
        sides.append([{*map(bytes, served(split))} for split in (read.train, read.test)])
    (train, test), *others = sides
    assert 40 < len(test) < 80
    assert all(fewer_train <= train and fewer_test <= test for fewer_train, fewer_test in others)


@pytest.mark.parametrize(("bits", "suffix"), [(8, "png"), (10, "tif"), (12, "png"), (14, "tif"), (16, "png")])
def test_deep_images_keep_their_contrast_and_a_darker_one_stays_darker(tmp_path, bits, suffix):
    ramp = np.linspace(0, 2**bits - 1, 1024).reshape(32, 32).astype(np.uint16)
    for part in ("train", "test"):
        for name, pixels in (("bright", ramp), ("dark", ramp // 4)):
            (tmp_path / "pets" / part / name).mkdir(parents=True)
            turned = pixels if part == "test" else pixels[::-1]
            Image.fromarray(turned).save(tmp_path / "pets" / part / name / f"0.{suffix}")
    bright, dark = load("folder:pets", tmp_path).test.images
    assert len(bright.unique()) == 256
    assert dark.max() in (63, 64)


def test_the_border_of_a_crop_is_no_outlier_in_bright_images(tmp_path):
    random = np.random.default_rng(0)
    for name in ("train/a", "train/b", "test/a", "test/b"):
        (tmp_path / "pets" / name).mkdir(parents=True)
        Image.fromarray(random.integers(210, 220, (8, 8, 3), np.uint8)).save(tmp_path / "pets" / name / "0.png")
    today, legacy = (load("folder:pets", tmp_path, legacy=old).train.batch([0, 1] * 8, 0)[0] for old in (False, True))
    assert today.abs().max() < 3
    assert legacy.min() < -50


def test_tables_without_labelled_test_images(tmp_path):
    write_parquet(tmp_path / "pets" / "data" / "train.parquet", pictures(60, 40), [0, 1] * 30)
    write_parquet(tmp_path / "pets" / "data" / "test.parquet", pictures(2), [-1, -1])
    read = load("folder:pets", tmp_path)
    assert (len(read.train) + len(read.test), read.classes, read.size) == (60, 2, 32)


def test_results_depend_neither_on_threads_nor_on_how_accents_are_stored(tmp_path):
    for form in ("NFC", "NFD"):
        for number, pixels in enumerate(pictures(20, 40)):
            name = unicodedata.normalize(form, f"Vögel/{'éf'[number % 2]}/{'éf'[number // 10]}{number}.png")
            write_image(tmp_path / form / name, pixels)
    one, other = (load("folder:Vögel", tmp_path / form, threads=count) for form, count in (("NFC", 1), ("NFD", 3)))
    assert one.checksum == other.checksum


def test_each_size_is_decoded_once(tmp_path, monkeypatch):
    said = []
    monkeypatch.setattr(disk_cache, "say", said.append)
    put(tmp_path, "a/0.png", "a/1.png", "b/0.png")
    assert [load("folder:pets", tmp_path, size=size).train.images.shape[-1] for size in (8, 80, 8)] == [8, 80, 8]
    assert len(said) == 2


def test_large_images_are_cropped_like_small_ones(monkeypatch):
    split = load("digits", augmentation="crop_flip").train
    expected, _ = split.batch(range(200), 3)
    monkeypatch.setattr(splits, "MAX_TABULATED_SIZE", 4)
    assert torch.equal(split.batch(range(200), 3)[0], expected)


@pytest.mark.parametrize(
    ("files", "reason"),
    [
        ([], "is no folder"),
        (["0.png"], "a folder for each class"),
        (["train/cat.0.png", "test/0.png"], "a folder for each class"),
        (["cats/0.png", "cats/1.png"], "has one class"),
        (["cats/0.png", "dogs/0.png"], "too few"),
        (["cats/0.png", "dogs/0.png", "test/unknown/0.png"], "would count as a class"),
        ([f"{outer}/{part}/{name}/0.png" for outer in "ab" for part in PARTS for name in "xy"], "count as a class"),
        ([f"fold_{fold}/{part}/{name}/0.png" for fold in "01" for part in PARTS for name in "xy"], "count as a class"),
        ([f"seg_{part}/{name}/0.png" for part in PARTS for name in "xy"], "count as a class"),
        ([f"{part}/{name}/0.png" for part in ("train", "TestImages") for name in "xy"], "neither trained nor tested"),
        (["train/cats/0.png", "train/dogs/0.png", "test/cats/0.png", "test/dog/0.png"], "class dog has test images"),
    ],
)
def test_what_cannot_be_used_is_said(tmp_path, refused, files, reason):
    put(tmp_path, *files)
    refused(load, "folder:pets", tmp_path, parts=(tmp_path / "pets", reason))


@pytest.mark.parametrize(
    ("name", "right"), [("pets", "folder:<name>"), ("folder:", "folder:pets"), ("folder:/a/pets", "data_root")]
)
def test_wrong_names_say_what_is_right(refused, name, right):
    refused(run_from, {"paper": "acid", "data.name": name}, parts=(f"data.name = {name!r}", right))


def test_training_needs_only_settings(tmp_path):
    put(tmp_path, *(f"{name}/{number}.png" for name in "abc" for number in range(5)))
    changes = ["data.name=folder:pets", "data.size=8", "workers=4", "optim.batch_size=2", "optim.epochs=2"]
    how = ["--runtime", f"data_root={tmp_path}", "wandb=disabled", "--results", str(tmp_path / "results")]
    assert cli.main(["train", str(ROOT / "workflow/sweeps/run.yaml"), "--change", *changes, *how]) == 0
    [summary] = (json.loads(path.read_text()) for path in tmp_path.glob("results/*/acid/*/summary.json"))
    assert summary["counts"]["gradients"] == 12
    assert summary["provenance"]["data"]["name"] == "folder:pets"
    assert "folder:pets" not in list(DATASETS)


@pytest.mark.usefixtures("register")
def test_the_manuals_example_reads_a_folder_for_each_class(tmp_path):
    put(tmp_path, "cats/0.png", "cats/1.png", "dogs/0.png", "dogs/1.png")
    exec(re.search(r"```python\n(.*?)```", (ROOT / "docs/data.md").read_text(), re.DOTALL)[1], {})
    found = load("pets", tmp_path)
    assert (len(found.train), len(found.test), found.classes, found.size) == (2, 2, 2, 32)


@pytest.mark.parametrize(("stored", "size"), [(16, None), (32, None), (75, None), (75, 20), (32, 48)])
def test_registered_square_images_have_the_pixels_of_a_benchmark(tmp_path, register, stored, size):
    for name in ("pets", "cifar10"):
        for number, pixels in enumerate(pictures(8, stored)):
            path = tmp_path / name / ("train", "test")[number // 4] / "ab"[number % 2] / f"{number}.jpg"
            write_image(path, pixels, form="JPEG")
    register()
    assert load("pets", tmp_path, size=size).checksum == load("cifar10", tmp_path, size=size, download=False).checksum


def test_a_registered_reader_goes_before_holding_out(tmp_path, register):
    put(tmp_path, "cats/0.png", "cats/1.png", "dogs/0.png")
    part = np.zeros((2, 3, 32, 32), np.uint8), np.arange(2)
    register((part, part, "by its reader"))
    assert load("pets", tmp_path).source == "by its reader"


def test_only_own_streamed_images_are_turned(tmp_path, register):
    content = saved(PHOTO.transpose(STORED[3]), "JPEG", exif=exif(3))
    put(tmp_path, "train/a/0.jpg", content=saved(PHOTO.rotate(90), "JPEG"))
    put(tmp_path, "val/a/0.jpg", content=content)
    (tmp_path / "imagenet").symlink_to("pets")
    register(in_memory=False)
    for name, corners in (("pets", CORNERS), ("imagenet", CORNERS[::-1, ::-1])):
        image = load(name, tmp_path, size=8).test.batch([0])[0][0]
        assert np.array_equal(image.permute(1, 2, 0)[::7, ::7] > 0, corners > 0)
