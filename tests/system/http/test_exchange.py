"""The HTTP client without I/O."""

import pytest

from serfd.system.http.exchange import Url
from serfd.system.http.fetch import Request
from serfd.system.http.response import HEAD_MAX, LINES_MAX, BadResponse

OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = OK + b"transfer-ENCODING: chunked\r\n\r\n"
CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"


@pytest.fixture(autouse=True)
def short_bodies(monkeypatch):
    monkeypatch.setattr("serfd.system.http.fetch.BODY_MAX", 10)


def exchange(method="GET", **headers):
    return Request(Url.parse("http://a/"), method, headers).exchange()


@pytest.mark.parametrize(
    ("method", "response", "body"),
    [
        ("GET", CONTINUE + CHUNKED + b"2\r\nfi\r\n2;x=1\r\nne\r\n0\r\nA: b\r\n\r\n", b"fine"),
        ("GET", b"HTTP/1.1 204 No Content\n\n", b""),
        ("GET", b"HTTP/1.1 200 OK\r\n\r\n0123456789", b"0123456789"),
        ("HEAD", b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\n", b""),
    ],
)
def test_a_response_is_complete_with_its_last_byte_or_at_the_limit(method, response, body):
    reading = exchange(method)
    *before, last = [reading.received(bytes([byte])) for byte in response]
    assert set(before) == {None}
    assert last.body == body


def read_to_the_end(response, size):
    reading = exchange()
    for start in range(0, len(response), size):
        if found := reading.received(response[start : start + size]):
            return found
    return reading.received(b"")


@pytest.mark.parametrize("size", [1, 1000])
@pytest.mark.parametrize(
    ("response", "body"),
    [
        (OK, b""),
        (b"HTTP/1.1 200 OK", b""),
        (OK + b"A: b\r\nno empty line", b""),
        (b"HTTP/1.0 200\r\n\r\nfine", b"fine"),
        (b"http/2  200OK\r\r\n\r\r\nfine", b"fine"),
        (OK + b"Content-Type : a\r\nno colon\n: no name\n\xc4: \0\r\n folded\n\nfine", b"fine"),
        (OK + b"Content-Length: 2\r\n\r\nfine", b"fi"),
        (OK + b"Content-Length: 9\r\nContent-Length: +4 bytes\r\n\r\nfine!", b"fine"),
        (OK + b"Content-Length: many\r\n\r\nfine", b"fine"),
        (OK + b"Transfer-Encoding: identity\r\n\r\nfine", b"fine"),
        (OK + b"Content-Length: 9\nTransfer-Encoding: chunked\n\n4 \nfine\n0\n", b"fine"),
    ],
)
def test_a_sloppy_response_is_accepted(response, body, size):
    found = read_to_the_end(response, size)
    assert (found.status, found.body) == (200, body)


@pytest.mark.parametrize(
    ("response", "why"),
    [
        (b"", "the connection was closed"),
        (b"SSH-2.0-OpenSSH", "it is not HTTP"),
        (b"HTTP/1.1 2000 OK\r\n\r\n", "it is not HTTP"),
        (CONTINUE, "only interim responses"),
        (CONTINUE * LINES_MAX, "headers have more than 5,000 lines"),
        (OK + b"A: " + b"b" * HEAD_MAX + b"\r\n\r\n", "headers are longer than 307,200 bytes"),
        (OK + b"Content-Length: 4\r\n", "body is truncated"),
        (OK + b"Content-Length: 5\r\n\r\nfine", "body is truncated"),
        (CHUNKED + b"5\r\nfine", "body is truncated"),
        (CHUNKED + b"4\r\nfine\r\n", "body is truncated"),
        (CHUNKED + b"2\r\nfine\r\n0\r\n\r\n", "body is malformed"),
        (CHUNKED + b"x\r\n", "body is malformed"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
@pytest.mark.parametrize("size", [1000, 1_000_000])
def test_an_incomplete_or_oversized_response_is_an_error_that_says_so(response, why, size):
    with pytest.raises(BadResponse, match=why):
        read_to_the_end(response, size)


def test_an_ipv6_address_needs_no_port():
    url = Url.parse("https://[::1]/a?b")
    assert (url.host, url.port, url.target, url.headers["Host"]) == ("::1", 443, "/a?b", "[::1]")


def test_an_invalid_header_is_refused_without_being_shown():
    with pytest.raises(ValueError, match="not valid") as refused:
        exchange(Key="sesame\r\nX: y")
    assert "sesame" not in str(refused.value)
