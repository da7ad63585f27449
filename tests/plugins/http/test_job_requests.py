"""The arguments of a job are hidden however its request is signed."""

import json

import pytest

from plugins.http.job_requests import public_payload

REQUEST = b'{"job": "deploy", "args": {"password": "hunter2"}}'


@pytest.mark.parametrize("signature", [b"", b"a" * 64 + b"\n", b"a" * 64 + b"\t", b"A" * 64 + b" "])
def test_the_arguments_are_hidden_after_any_signature(signature):
    public = json.loads(public_payload("run", signature + REQUEST))
    assert public == {"job": "deploy", "args": {"password": "<hidden>"}}
