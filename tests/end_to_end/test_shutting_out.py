"""The procedure of docs/operate/encryption.md for shutting out a machine, with real daemons."""

import json
import signal
from base64 import b64encode

import pytest

from serfd.client.errors import RpcError
from tests.end_to_end.processes import until

pytestmark = pytest.mark.daemon

OLD, NEW = (b64encode(key).decode() for key in (bytes(16), bytes(range(32))))


def reload(agent, content, outcome="Reload complete"):
    (agent.folder / f"{agent.name}.keys").write_text(content)
    before = agent.log().count(outcome)
    agent.signal(signal.SIGHUP)
    until(f"{agent.name} logs {outcome!r}", lambda: agent.log().count(outcome) > before)


def listed(agent):
    with agent.client() as client:
        return client.list_keys()


@pytest.mark.long
def test_a_machine_is_shut_out_by_three_reloads(agents, tmp_path):
    out = agents.start("serfd", "out", config={"encrypt_key": OLD})
    staying = []
    for name in ("n1", "n2"):
        (file := tmp_path / f"{name}.keys").write_text(json.dumps([OLD]))
        config = {"keyring_file": str(file), "keys_from_file_only": True}
        staying.append(agents.start("serfd", name, config=config))
        staying[-1].join(out)
    n1, n2 = staying
    until("all have met", lambda: all(len(each.members()) == 3 for each in agents.all))

    for agent in staying:
        reload(agent, json.dumps([OLD, NEW]))
    reload(n1, f'["{NEW}", "typo"]', outcome="nothing is changed: keyring_file")
    answers = listed(out)
    assert answers["Keys"] == {OLD: 1}
    assert answers["Messages"] == dict.fromkeys(
        ("n1", "n2"), "keys from file only: 374708ff (primary), 630dcd29"
    )

    for keys in ([NEW, OLD], [NEW]):
        for agent in staying:
            reload(agent, json.dumps(keys))
    with pytest.raises(RpcError):
        out.join(n1)
    expected = {"n1": "alive", "n2": "alive", "out": "failed"}
    until("it is out", lambda: n1.statuses() == n2.statuses() == expected, limit=60)
    for agent in staying:
        assert "EventMemberFailed: n" not in agent.log()
        assert NEW not in agent.log()
