import pytest

import null_gpu
from null_gpu.cases import CARDS


def _start_process(folder, cards=CARDS):
    if not null_gpu.IS_AVAILABLE:
        pytest.skip(null_gpu.NEEDS)
    return null_gpu.start_process(folder, cards)


@pytest.fixture(scope="session")
def on_gpu(tmp_path_factory):
    """Return `call(function, *arguments)` of a process that tests share, whose cards are an sm_90 and an sm_75."""
    with _start_process(tmp_path_factory.mktemp("driver")) as call:
        yield call


@pytest.fixture
def on_new_gpu(tmp_path_factory):
    """Return `call(function, *arguments, cards=...)`, which starts a process for this call alone."""

    def call_once(function, *arguments, cards=CARDS):
        with _start_process(tmp_path_factory.mktemp("driver"), cards) as call:
            return call(function, *arguments)

    return call_once
