"""Fixtures shared by the vision tests."""

import socket
from collections.abc import Callable
from typing import Any

import pytest

from unlocked.errors import DataError, SettingError


@pytest.fixture(autouse=True)
def _no_downloads(monkeypatch: pytest.MonkeyPatch) -> None:
    """Fail a test in which a data set is not found, before it looks for a host other than this machine."""
    resolve = socket.getaddrinfo

    def resolve_loopback(host: str, *arguments: Any, **options: Any) -> Any:
        if host != "127.0.0.1":
            pytest.fail(f"the test tries to reach {host}")
        return resolve(host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", resolve_loopback)


@pytest.fixture
def refused() -> Callable[..., None]:
    """Return a function that checks that a call raises a `DataError` or `SettingError` with a one-line message.

    parts: texts that the message must contain.
    """

    def check(call: Callable[..., Any], *arguments: Any, parts: tuple[object, ...], **options: Any) -> None:
        with pytest.raises((DataError, SettingError)) as error:
            call(*arguments, **options)
        assert "\n" not in str(error.value)
        for part in parts:
            assert str(part) in str(error.value)

    return check
