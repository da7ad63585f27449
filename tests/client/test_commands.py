"""Every command of the specification can be called on every client."""

import pydoc
import re
from pathlib import Path
from typing import Any

import pytest

from serfd.client import Client, RpcError, aio, blocking, commands, tx
from serfd.client.connection import Connection
from serfd.protocol.serf.patterns import rpc_matcher

SPEC = Path(__file__).parents[2] / "docs" / "spec" / "rpc.md"
BY_CLIENTS_THEMSELVES = {"handshake", "auth", "stop", "members-filtered"}


@pytest.mark.parametrize("client", [Client, aio.Client, tx.Client])
def test_each_command_of_the_specification_is_a_method(client: type) -> None:
    section = SPEC.read_text(encoding="utf-8").partition("## 4 Commands")[2].partition("## 5")[0]
    rows = [line.split("|")[1] for line in section.splitlines() if line.startswith("| `")]
    specified = {name for row in rows for name in re.findall(r"`([a-z-]+)`", row)}
    assert len(specified) == 20
    methods = {"get-coordinate": "coordinate"}
    for name in specified - BY_CLIENTS_THEMSELVES:
        method = getattr(client, methods.get(name, name.replace("-", "_")))
        assert method.__doc__, name


def test_the_raw_connection_has_the_docstrings_of_the_commands() -> None:
    assert Connection.join.__doc__ == commands.join.__doc__


def test_members_are_filtered_only_if_there_is_a_pattern() -> None:
    assert commands.members().command == "members"
    assert commands.members(tags={"role": "web"}).command == "members-filtered"


def test_a_join_may_take_longer_with_more_addresses() -> None:
    assert commands.join(iter(["a", "b"])).more_time == 2 * commands.JOIN_TIME_MAX


def test_a_reply_of_another_shape_is_an_error() -> None:
    with pytest.raises(RpcError, match="Members in the agent's answer: expected a list, found int"):
        commands.members().result({"Members": 5})
    with pytest.raises(RpcError, match="the agent's answer is not in Serf's format: 'Name'"):
        commands.members().result({"Members": [{}]})
    with pytest.raises(RpcError, match="the agent's answer is not in Serf's format: 'Vec'"):
        commands.coordinate("n1").result({"Ok": True, "Coord": {}})


@pytest.mark.parametrize("module", [aio, blocking, tx])
def test_help_shows_the_parameters_of_commands(module):
    text = pydoc.plain(pydoc.render_doc(module.Client))
    assert "join(self, /, addresses" in text
    assert "query(self,/,name" in "".join(text.replace("|", "").split())  # pydoc may wrap it
    assert "kwargs" not in text


@pytest.mark.parametrize(
    ("given", "sent"), [("web1", ["web1"]), ("", []), (("web1", "db"), ["web1", "db"])]
)
def test_a_string_is_one_name(given: str | tuple[str, ...], sent: list[str]) -> None:
    assert body_of(commands.join(given))["Existing"] == sent
    assert body_of(commands.tags({}, delete=given))["DeleteTags"] == sent
    assert body_of(commands.query("load", nodes=given))["FilterNodes"] == sent


def test_each_alternative_in_a_pattern_of_members_matches_whole_values() -> None:
    body = body_of(commands.members(tags={"role": "web|db"}, name="web|db", status="web|db"))
    for pattern in body["Tags"]["role"], body["Name"], body["Status"]:
        matching = filter(rpc_matcher(pattern), ["web", "webcache", "db", "mongodb"])
        assert list(matching) == ["web", "db"]


def test_serfctls_request_for_members_keeps_serfs_patterns() -> None:
    assert body_of(commands.members_filtered(name="web|db"))["Name"] == "web|db"


def body_of(request: commands.Request[Any, Any]) -> dict[str, Any]:
    assert request.body is not None
    return request.body
