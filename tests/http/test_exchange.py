"""The HTTP client without I/O."""

import pytest

from serfd.http.exchange import PIECES_MAX, BadResponse, Exchange, Url

CHUNKED = b"HTTP/1.1 200 OK\r\ntransfer-ENCODING: chunked\r\n\r\n"
CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"


def exchange(method="GET", **headers):
    return Exchange(method, "/", {"Host": "a", **headers}, b"", body_max=10)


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


@pytest.mark.parametrize(
    ("response", "why"),
    [(CHUNKED + b"x\r\n", "malformed"), (CONTINUE * PIECES_MAX, "interim"), (b"x" * 70_000, "not")],
    ids=["chunk", "interim", "head"],
)
def test_a_malformed_or_endless_response_is_an_error(response, why):
    with pytest.raises(BadResponse, match=why):
        exchange().received(response)


def test_an_ipv6_address_needs_no_port():
    url = Url.parse("https://[::1]/a?b")
    assert (url.host, url.port, url.target, url.headers["Host"]) == ("::1", 443, "/a?b", "[::1]")


def test_an_invalid_header_is_refused_without_being_shown():
    with pytest.raises(ValueError, match="not valid") as refused:
        exchange(Key="sesame\r\nX: y")
    assert "sesame" not in str(refused.value)
