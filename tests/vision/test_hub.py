"""Tests the first download, against a server on loopback that answers like the Hugging Face hub."""

import hashlib
import tarfile
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import numpy as np
import pytest
from huggingface_hub import constants

from unlocked.vision import data
from unlocked.vision.data import hub
from vision.test_data_images import pictures, served, write_parquet
from vision.test_readers import CIFAR10, write_batches

LABELS = np.arange(10)


class Handler(BaseHTTPRequestHandler):
    def do_HEAD(self):
        self.answer()

    def do_GET(self):
        if content := self.answer():
            self.server.starts.append(self.start)
            is_dropped = len(self.server.starts) <= self.server.drops
            self.wfile.write(content[: len(content) // 2] if is_dropped else content)

    def answer(self):
        if (whole := self.server.files.get(self.path)) is None:
            return self.send_error(404)
        if self.headers.get("Authorization"):
            return self.send_error(401)
        self.start = int(self.headers.get("Range", "bytes=0-").removeprefix("bytes=").partition("-")[0])
        self.send_response(206 if self.start else 200)
        self.send_header("X-Repo-Commit", self.path.split("/")[5])
        self.send_header("ETag", f'"{hashlib.sha256(whole).hexdigest()}"')
        self.send_header("Content-Length", str(len(whole) - self.start))
        if self.start:
            self.send_header("Content-Range", f"bytes {self.start}-{len(whole) - 1}/{len(whole)}")
        self.end_headers()
        return whole[self.start :]

    def log_message(self, *_):
        pass


@pytest.fixture
def server(tmp_path, monkeypatch):
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    vars(server).update(files={}, starts=[], drops=0)
    address = f"http://127.0.0.1:{server.server_port}"
    settings = {
        "ENDPOINT": address,
        "HUGGINGFACE_CO_URL_TEMPLATE": address + "/{repo_id}/resolve/{revision}/{filename}",
        "HF_HUB_CACHE": str(tmp_path / "cache"),
        "HF_HUB_OFFLINE": False,
        "HF_HUB_ETAG_TIMEOUT": 1_500_000_000,  # as behind a mirror
        "HF_HUB_DISABLE_IMPLICIT_TOKEN": True,
        "HF_HUB_DISABLE_TELEMETRY": True,
        "DOWNLOAD_CHUNK_SIZE": 1024,
    }
    for name, value in settings.items():
        monkeypatch.setattr(constants, name, value)
    monkeypatch.setattr(data.fashion_mnist, "DEBIAN", tmp_path / "debian")
    threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
    yield server
    server.shutdown()
    server.server_close()


@pytest.fixture
def publish(server, tmp_path, monkeypatch):
    """Return a function that declares ten images the original, and serves them in reverse, after a change."""

    def publish(name, change=lambda _images, _labels: None):
        about = data.DATASETS[name]
        images = pictures(10, about.size)[..., : about.channels]
        repository = hub.REPOSITORIES[name]
        original = repository.summarise([(images.transpose(0, 3, 1, 2), LABELS)] * 2)
        monkeypatch.setitem(hub.REPOSITORIES, name, repository._replace(original=original))
        images, labels = images[::-1].copy(), LABELS[::-1].copy()
        change(images, labels)
        for part, column in zip(hub.PARTS, ("img", "image"), strict=True):  # equal files would be fetched once
            write_parquet(tmp_path / "table", images.squeeze(), labels.tolist(), column)
            place = f"/datasets/{repository.name}/resolve/{repository.revision}/{repository.folder}"
            server.files[f"{place}/{part}-00000-of-00001.parquet"] = (tmp_path / "table").read_bytes()
        return images

    return publish


@pytest.mark.parametrize("name", hub.REPOSITORIES)
def test_a_download_shows_progress_and_is_then_a_copy_on_disk(name, publish, server, tmp_path, capsys):
    images = publish(name)
    first = data.load(name, tmp_path / "data")
    assert np.array_equal(served(first.train), images)
    assert "100%" in capsys.readouterr().err
    server.files.clear()
    (tmp_path / "cache").rename(tmp_path / "deleted")
    second = data.load(name, tmp_path / "data")
    assert (second.checksum, second.source) == (first.checksum, first.source)
    assert not capsys.readouterr().err


def test_a_dropped_connection_goes_on_where_it_was(publish, server, tmp_path):
    images = publish("cifar10")
    server.drops = 1
    assert np.array_equal(served(data.load("cifar10", tmp_path / "data").train), images)
    assert [start > 0 for start in server.starts] == [False, True, False]


def test_an_expired_login_stops_no_download(publish, tmp_path, monkeypatch):
    images = publish("cifar10")
    monkeypatch.setattr(constants, "HF_HUB_DISABLE_IMPLICIT_TOKEN", False)
    monkeypatch.setenv("HF_TOKEN", "hf_expired")
    assert np.array_equal(served(data.load("cifar10", tmp_path / "data").train), images)


def test_a_damaged_file_in_the_cache_is_fetched_again(publish, tmp_path):
    images = publish("cifar10")
    data.load("cifar10", tmp_path / "first")
    for path in tmp_path.glob("cache/*/snapshots/*/*/*.parquet"):
        path.write_bytes(path.read_bytes()[:-40] + bytes(40))
    assert np.array_equal(served(data.load("cifar10", tmp_path / "second").train), images)


def change_a_pixel(images, _labels):
    images[3, 5, 7, 0] ^= 1


def change_a_label(_images, labels):
    labels[3] = 0


@pytest.mark.parametrize("name", hub.REPOSITORIES)
@pytest.mark.parametrize("change", [change_a_pixel, change_a_label])
def test_other_images_are_refused_and_not_kept(name, change, publish, tmp_path, refused):
    images = publish(name, change)
    refused(data.load, name, tmp_path / "data", parts=(tmp_path / "cache", "not the original's"))
    refused(data.load, name, tmp_path / "data", download=False, parts=("is not",))
    assert np.array_equal(served(data.load(name, tmp_path / "data", verify=False).train), images)


def test_a_failed_download_keeps_its_finished_file(publish, server, tmp_path, refused):
    publish("cifar10")
    path, content = server.files.popitem()
    refused(data.load, "cifar10", tmp_path / "data", parts=("could not be downloaded", "cifar-10-python.tar.gz"))
    server.files[path] = content
    assert len(data.load("cifar10", tmp_path / "data").test) == 10
    assert len(server.starts) == 2


def test_the_authors_archive_is_unpacked_unless_it_is_cut_off(publish, server, tmp_path, monkeypatch):
    publish("cifar10")
    write_batches(tmp_path, CIFAR10, 0, 9)
    archive = tmp_path / "whole" / "cifar-10-python.tar.gz"
    archive.parent.mkdir()
    with tarfile.open(archive, "w:gz") as file:
        file.add(tmp_path / "cifar-10-batches-py", "cifar-10-batches-py")
    monkeypatch.setattr("torchvision.datasets.CIFAR10.tgz_md5", hashlib.md5(archive.read_bytes()).hexdigest())
    assert (len(data.load("cifar10", archive.parent, verify=False).test), server.starts) == (2, [])
    (tmp_path / "cut").mkdir()
    (tmp_path / "cut" / archive.name).write_bytes(archive.read_bytes()[:999])
    assert len(data.load("cifar10", tmp_path / "cut").test) == 10


def test_the_expected_values_are_those_of_the_originals(tmp_path):
    sums, _ = hub.REPOSITORIES["cifar100"].original
    assert np.array(sums) / (255 * 50_000 * 32**2) == pytest.approx(data.DATASETS["cifar100"].mean, abs=5e-5)
    if not data.fashion_mnist.DEBIAN.is_dir():
        pytest.skip("Debian's package dataset-fashion-mnist is not installed")
    train, test, _ = data.fashion_mnist.fashion_mnist(tmp_path, False, True)
    assert data.images.hash_unordered([train, test]) == hub.REPOSITORIES["fashion_mnist"].original
