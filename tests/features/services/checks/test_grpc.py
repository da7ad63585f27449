"""gRPC checks, against gRPC's own server and against servers that misbehave."""

from importlib.util import find_spec
from random import Random

import pytest

from serfd.features.services.checks.verdict import Health
from tests.certificates import Authority
from tests.features.services.checks.grpc_server import LONG_NAME, real_server
from tests.features.services.checks.targets import OK, run, server

pytest.importorskip("h2")

from h2.config import H2Configuration
from h2.connection import H2Connection

from serfd.features.services.checks.grpc import HealthCall

__all__ = ["run"]

PASSING, _, CRITICAL = Health
SERVING = b"\0\0\0\0\2\x08\x01"

needs_grpcio = pytest.mark.skipif(not find_spec("grpc_health"), reason="needs grpcio")


@pytest.mark.interop
@needs_grpcio
def test_a_real_server_must_be_serving(run):
    with real_server() as (address, bare):
        for service in ("", "/", f"/{LONG_NAME}"):
            assert run(grpc=address + service) == (PASSING, "SERVING")
        assert run(grpc=f"{address}/a.B") == (CRITICAL, "NOT_SERVING")
        assert run(grpc=f"{address}/a.C") == (CRITICAL, "UNKNOWN")
        assert "does not know this service" in run(grpc=f"{address}/a.D").note
        assert run(grpc=address, tls=True, verify=False).health is CRITICAL
        assert "lacks the service grpc.health.v1.Health" in run(grpc=bare).note


@pytest.mark.interop
@needs_grpcio
def test_a_real_server_with_tls_must_have_a_valid_certificate(run, tmp_path):
    authority = Authority(tmp_path)
    with real_server(*authority.sign("server", "shop.example")) as (address, _):
        trusted = {"grpc": address, "tls": True, "ca_file": str(authority.file)}
        assert run(**trusted, server_name="shop.example") == (PASSING, "SERVING")
        assert "IP address mismatch" in run(**trusted).note
        assert "unable to get local issuer" in run(grpc=address, tls=True).note
        assert run(grpc=address, tls=True, verify=False) == (PASSING, "SERVING")
        assert "is `tls` as the server needs?" in run(grpc=address).note


def test_a_server_of_http_1_is_named_as_such(run):
    with server(OK) as address:
        assert run(grpc=address) == (CRITICAL, "no answer: it is HTTP/1, not gRPC")


def answered(body=SERVING, trailers=(("grpc-status", "0"),), *, status="200", reset=False):
    """Return a call, and the bytes with which a server answers it."""
    call, other = HealthCall("http", "db:1", ""), H2Connection(H2Configuration(client_side=False))
    other.initiate_connection()
    other.receive_data(call.connection.data_to_send())
    other.send_headers(1, [(":status", status)])
    for start in range(0, len(body), 16_000):
        other.send_data(1, body[start : start + 16_000])
    if reset:
        other.reset_stream(1)
    elif trailers:
        other.send_headers(1, trailers, end_stream=True)
    else:
        other.end_stream(1)
    return call, other.data_to_send()


def message(content):
    return len(content).to_bytes(5, "big") + content


@pytest.mark.parametrize(
    ("answer", "note"),
    [
        ({}, "SERVING"),
        ({"body": message(b"\x12\x02\x08\x02\x08\x01\x18\x82\x01\x25abcd\x29abcdefgh")}, "SERVING"),
        ({"body": message(b"\x08\x09")}, "serving status 9"),
        ({"body": message(b"\x08")}, "the answer is not a HealthCheckResponse"),
        ({"body": message(b"\x08\x01\x12\x7f")}, "the answer is not a HealthCheckResponse"),
        ({"body": b""}, "the answer is not a HealthCheckResponse"),
        ({"body": b"\1" + SERVING[1:]}, "the answer is not a HealthCheckResponse"),
        ({"body": bytes(40_000)}, "the answer is longer than 32,768 bytes"),
        ({"trailers": [("grpc-status", "14"), ("grpc-message", "a%20b")]}, "gRPC status 14: a b"),
        ({"trailers": (), "status": "502"}, "HTTP status 502, but it is not gRPC"),
        ({"reset": True}, "no answer: the server has refused the call"),
    ],
)
def test_only_a_complete_answer_that_says_serving_passes(answer, note):
    call, data = answered(**answer)
    size = 1 + len(data) // 100
    findings = (call.received(data[start : start + size]) for start in range(0, len(data), size))
    assert next(filter(None, findings)) == (PASSING if note == "SERVING" else CRITICAL, note)


@pytest.mark.slow
def test_no_damaged_answer_raises():
    rng, notes = Random(1), set()
    for _ in range(300):
        call, data = answered()
        damaged = bytearray(data)
        damaged[rng.randrange(len(data))] = rng.randrange(256)
        notes.add((call.received(bytes(damaged)) or call.received(b"")).note)
    assert len(notes) > 10
