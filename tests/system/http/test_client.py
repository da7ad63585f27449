"""`serfd.hooks.HttpTarget`; its requests are tested with the plugin `webhook`, which uses them."""

import subprocess
import sys
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime

import pytest

from serfd.system.http.client import RETRY_AFTER_MAX, HttpReply, HttpTarget, retry_after

NOW = datetime(2026, 11, 23, 20, 0, tzinfo=UTC)


@pytest.mark.parametrize(
    ("value", "seconds"),
    [
        ("", 0), ("120", 120), ("301", 300), ("9" * 500, 300), ("1.5", 0), ("x", 0), ("²", 0),
        (format_datetime(NOW + timedelta(seconds=90), usegmt=True), 90),
        (format_datetime(NOW - timedelta(seconds=90), usegmt=True), 0),
        (format_datetime(NOW + timedelta(days=9), usegmt=True), RETRY_AFTER_MAX),
        ("Mon Nov 23 20:01:00 2026", 60), ("Monday, 23-Nov-26 20:01:00 GMT", 60),
        ("Mon, 99 Nov 2026 20:01:00 GMT", 0),
    ],
)  # fmt: skip
def test_retry_after_is_seconds_or_a_date_within_limits(value: str, seconds: float) -> None:
    assert retry_after(value, NOW) == seconds


@pytest.mark.parametrize(
    ("status", "is_accepted", "is_retryable"),
    [
        (0, False, True), (200, True, False), (299, True, False), (301, False, False),
        (404, False, False), (408, False, True), (425, False, True), (429, False, True),
        (500, False, True), (503, False, True),
    ],
)  # fmt: skip
def test_a_status_decides_whether_another_attempt_makes_sense(
    status: int, is_accepted: bool, is_retryable: bool
) -> None:
    reply = HttpReply("", status)
    assert (reply.is_accepted, reply.is_retryable) == (is_accepted, is_retryable)


@pytest.mark.parametrize("url", ["ftp://x/s3cret", "http:///s3cret", "http://x:y/s3cret", "s3cret"])
def test_an_invalid_address_is_an_error_that_does_not_show_it(url: str) -> None:
    with pytest.raises(ValueError, match="not of the form https") as caught:
        HttpTarget(url)
    assert "s3cret" not in str(caught.value)


def test_the_name_of_an_address_has_no_password_and_no_path() -> None:
    assert HttpTarget("https://me:s3cret@example.org:8443/s3cret").name == (
        "https://example.org:8443"
    )


@pytest.mark.slow
def test_only_a_plugin_that_posts_imports_this_module() -> None:
    program = (
        "import sys, serfd.hooks\n"
        "assert 'serfd.system.http.client' not in sys.modules\n"
        "from serfd.hooks import HttpTarget\n"
        "assert 'serfd.system.http.client' in sys.modules\n"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


def test_a_post_does_not_show_the_secrets_of_its_address():
    post = HttpTarget("http://user:password@127.0.0.1/hooks/TOKEN").post(1)
    assert "TOKEN" not in repr(post.run)
    assert "Basic" not in repr(post.run)
