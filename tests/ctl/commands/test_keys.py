"""`serfctl keygen`, `keys` and `token`."""

import base64
import json
import tomllib
from base64 import b64decode
from hashlib import sha256

import pytest

from tests.ctl.runs import (
    OLD_KEY,
    UNKNOWN_KEY,
    recorded,
)
from tests.fake_agent import HELLO, RecordedAgent, reply


@pytest.mark.parametrize(
    ("name", "argv", "found", "message"),
    [
        (
            "go-keys-list",
            ["-list"],
            {"nodes": 2, "responses": 2, "errors": 0, "messages": {}, "keys": {OLD_KEY: 2}},
            "",
        ),
        (
            "go-keys-use-unknown",
            ["-force", "-use", UNKNOWN_KEY],
            {
                "nodes": 2, "responses": 2, "errors": 2, "keys": {},
                "messages": dict.fromkeys(("k1", "k2"), "Requested key is not in the keyring"),
            },
            "Error changing primary key: 2/2 nodes reported failure\n",
        ),
    ],
)  # fmt: skip
def test_the_members_answers_about_keys_are_printed_as_json(run, name, argv, found, message):
    with recorded(name) as agent:
        code, out, err = run("keys", *argv, "-format=json", "-rpc-addr", agent.address)
    assert (code, err) == (int(bool(message)), message)
    assert json.loads(out) == found


@pytest.mark.parametrize(
    "body",
    [
        {"Members": [{"Name": "db1", "Status": "failed"}, {"Name": "old", "Status": "left"}]},
        {"Members": [], "Remembered": ["db1"]},
        {"Members": [{"Name": "db1", "Status": "left"}], "ExpectedBack": ["db1"]},
    ],
)
def test_a_member_that_has_failed_or_is_rebooting_keeps_the_key_from_changing(run, body):
    with RecordedAgent(HELLO + reply(2, "", body)) as agent:
        code, out, err = run("keys", "-use", OLD_KEY, "-rpc-addr", agent.address)
    assert (code, out) == (1, "")
    assert "failed members: db1." in err
    assert b"use-key" not in agent.received


def test_no_removal_can_be_forced(run):
    code, _, err = run("keys", "-force", "-remove", OLD_KEY)
    assert (code, err.splitlines()[0]) == (1, "-force needs -use.")


def test_a_truncated_list_of_keys_is_reported(run):
    cut = "truncated key list response, showing first 1 of 40 keys"
    body = {"Keys": {"AAAA": 1}, "Messages": {"n1": cut}, "NumErr": 0, "NumNodes": 1, "NumResp": 1}
    with RecordedAgent(HELLO + reply(2, "", body)) as agent:
        code, out, err = run("keys", "-list", "-rpc-addr", agent.address)
    assert (code, err) == (0, f"warning:  n1  {cut}\n")
    assert out.endswith("\n\nAAAA  [1/1]\n")


def test_a_key_can_be_printed_as_json(run):
    code, out, err = run("keygen", "-format=json")
    assert (code, err) == (0, "")
    assert len(b64decode(json.loads(out)["key"], validate=True)) == 32


def test_every_key_is_32_new_random_bytes_in_base64(run):
    keys = {run("keygen")[1] for _ in range(3)}
    assert len(keys) == 3
    assert {len(base64.b64decode(key, validate=False)) for key in keys} == {32}
    assert all(key.endswith("=\n") and len(key) == 45 for key in keys)


def test_a_token_comes_with_its_digest_in_text_and_json(run):
    code, out, err = run("token", "new")
    assert (code, err) == (0, "")
    lines = dict(line.split() for line in out.splitlines())
    other = json.loads(run("token", "new", "-format=json")[1])
    for made in (lines, other):
        assert made["sha256"] == sha256(made["token"].encode()).hexdigest()
        assert len(made["token"]) == 64
    assert lines["token"] != other["token"]


@pytest.mark.parametrize("argv", ["token", "token old", "token new a b"])
def test_a_token_can_only_be_created(run, argv):
    code, out, err = run(*argv.split())
    assert (code, out) == (1, "")
    assert err.startswith("Expected `new`")


def test_a_named_token_comes_with_its_table(run):
    _, out, _ = run("token", "new", "ops.eu")
    tokens = tomllib.loads(out[out.index("[") :])["plugins"]["http"]["tokens"]
    assert tokens["ops.eu"]["sha256"] == sha256(out.split()[1].encode()).hexdigest()
