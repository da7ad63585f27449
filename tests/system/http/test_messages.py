"""HTTP requests are parsed strictly: nothing that two programs could read differently gets in."""

import json
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from serfd.system.http.framing import check_beginning, encode_head, parse_head
from serfd.system.http.messages import BadRequest, HttpAnswer, problem

HOST = b"Host: web1\r\n"


def parse(*lines: bytes, body_max: int = 1000):
    return parse_head(b"\r\n".join(lines), body_max=body_max)


def test_a_request_has_a_method_a_target_and_headers_by_lower_case_name():
    head = parse(
        b"PATCH /v1/tags?x=%20 HTTP/1.1", b"Host: web1:7380", b"Content-Length:\t12 ",
        b"X-Empty:", b"Accept: a", b"accept: b", b"Cookie: c=1", b"Cookie: d=2",
    )  # fmt: skip
    assert (head.method, head.target, head.length) == ("PATCH", "/v1/tags?x=%20", 12)
    assert head.headers == {
        "host": "web1:7380", "content-length": "12", "x-empty": "", "accept": "a, b",
        "cookie": "c=1; d=2",
    }  # fmt: skip


@pytest.mark.parametrize(
    ("version", "connection", "persistent"),
    [
        (b"1.1", b"", True),
        (b"1.1", b"keep-alive", True),
        (b"1.1", b"Close", False),
        (b"1.1", b"TE, close", False),
        (b"1.0", b"", False),
        (b"1.0", b"keep-alive", False),
    ],
)
def test_a_connection_persists_in_http_1_1_unless_the_client_closes_it(
    version, connection, persistent
):
    head = parse(b"GET / HTTP/" + version, b"Connection: " + connection)
    assert head.is_persistent is persistent


SMUGGLED = {
    "two lengths": (b"Content-Length: 5\r\nContent-Length: 6", 400),
    "the same length twice": (b"Content-Length: 5\r\nContent-Length: 5", 400),
    "two lengths in one header": (b"Content-Length: 5, 5", 400),
    "a length with a sign": (b"Content-Length: +5", 400),
    "a negative length": (b"Content-Length: -5", 400),
    "a length in another base": (b"Content-Length: 0x5", 400),
    "a length with an underscore": (b"Content-Length: 1_0", 400),
    "a length in other digits": ("Content-Length: ²".encode("latin-1"), 400),
    "an empty length": (b"Content-Length: ", 400),
    "a length of many digits": (b"Content-Length: " + b"0" * 4000 + b"5", 400),
    "chunks and a length": (b"Transfer-Encoding: chunked\r\nContent-Length: 5", 400),
    "a length and chunks": (b"Content-Length: 5\r\nTransfer-Encoding: chunked", 400),
    "compressed chunks": (b"Transfer-Encoding: gzip, chunked", 501),
    "chunks in disguise": (b"Transfer-Encoding: xchunked", 400),
    "identity": (b"Transfer-Encoding: identity", 400),
    "a space before the colon": (b"Transfer-Encoding : chunked", 400),
    "a tab before the colon": (b"Content-Length\t: 5", 400),
    "a folded header": (b"X: a\r\n Content-Length: 5", 400),
    "a header that begins with a space": (b" Content-Length: 5", 400),
    "a bare LF between headers": (b"X: a\nContent-Length: 5", 400),
    "a bare CR between headers": (b"X: a\rContent-Length: 5", 400),
    "a NUL in a value": (b"X: a\0b", 400),
    "a NUL in a name": (b"Content-Length\0: 5", 400),
    "no colon": (b"Content-Length", 400),
    "no name": (b": 5", 400),
    "two hosts": (b"Host: web1\r\nHost: evil", 400),
}


@pytest.mark.parametrize(("headers", "status"), SMUGGLED.values(), ids=SMUGGLED)
def test_a_request_that_could_smuggle_another_one_is_refused(headers, status):
    with pytest.raises(BadRequest) as refused:
        parse(b"POST / HTTP/1.1", *headers.split(b"\r\n"))
    assert refused.value.status == status


@pytest.mark.parametrize(
    "line",
    [
        b"", b"GET", b"GET /", b"GET  / HTTP/1.1", b"GET / HTTP/1.1 ", b" GET / HTTP/1.1",
        b"GET\t/\tHTTP/1.1", b"GET / HTTP/2.0", b"GET / HTTP/1.2", b"GET / http/1.1",
        b"G(T / HTTP/1.1", b"GET /a b HTTP/1.1", b"GET /\0 HTTP/1.1", b"GET /\r HTTP/1.1",
        b"GET x HTTP/1.1", b"GET * HTTP/1.1", b"GET http://me@web1/ HTTP/1.1",
        b"CONNECT web1:80 HTTP/1.1", b"PRI * HTTP/2.0",
    ],
)  # fmt: skip
def test_other_request_lines_are_refused(line):
    with pytest.raises(BadRequest) as refused:
        parse(line, b"Host: web1")
    assert refused.value.status == 400


@pytest.mark.parametrize(
    ("url", "target"),
    [(b"http://web2:1/a?b", "/a?b"), (b"HTTPS://web2:1", "/"), (b"http://web2:1?b", "/?b")],
)
def test_a_url_as_the_target_replaces_the_host(url, target):
    head = parse(b"GET " + url + b" HTTP/1.1", b"Host: web1")
    assert (head.target, head.headers["host"]) == (target, "web2:1")


def test_a_body_has_a_limit():
    assert parse(b"POST / HTTP/1.1", b"Content-Length: 1000").length == 1000
    for most, length, why in (
        (1000, b"1001", "longer than 1,000 bytes"),
        (0, b"1", "must not have a body"),
    ):
        with pytest.raises(BadRequest, match=why) as refused:
            parse(b"POST / HTTP/1.1", b"Content-Length: " + length, body_max=most)
        assert refused.value.status == 413


@pytest.mark.parametrize(
    ("data", "is_valid"),
    [
        (b"", True),
        (b"GE", True),
        (b"GET / HTTP/1.1\r", True),
        (b"GET / HTTP/1.1\r\nHost: w", True),
        (b"GET / HTTP/1.1\nHost: w", False),
        (b"\x16\x03\x01\x02\x00\n", False),
        (b"nonsense\r\n", False),
    ],
)
def test_an_invalid_request_is_refused_without_waiting_for_its_end(data, is_valid):
    if is_valid:
        check_beginning(data)
    else:
        with pytest.raises(BadRequest):
            check_beginning(data)


@given(
    st.lists(st.sampled_from([*b"GET / HTTP/1.1\r\n:Host Content-Length5,\0\t\xff"]), max_size=80)
)
def test_no_input_raises_anything_else(data):
    with suppress(BadRequest):
        assert 0 <= parse_head(bytes(data), body_max=10).length <= 10


# Answers


def test_an_error_has_a_reason_and_a_hint():
    answer = problem(401, "no token", hint="send one", headers={"WWW-Authenticate": "Bearer"})
    assert answer.content_type == "application/problem+json"
    assert answer.headers == {"WWW-Authenticate": "Bearer"}
    assert json.loads(answer.body) == {
        "title": "Unauthorized", "status": 401, "detail": "no token", "hint": "send one",
    }  # fmt: skip


def test_a_header_with_a_line_break_is_never_sent():
    for name, value in (("X", "a\r\nSet-Cookie: b"), ("X", "a\nb"), ("X\r\nY", "a"), ("X", "a\r")):
        with pytest.raises(ValueError, match="line break"):
            encode_head(HttpAnswer(200, "text/plain", b"", {name: value}), is_persistent=True)
