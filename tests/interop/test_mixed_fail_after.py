"""`fail_after` and the digests in states and snapshots, beside an agent that knows neither."""

import signal

import pytest

from tests.end_to_end.processes import SERFCTL, all_see_exactly, run, until

pytestmark = [pytest.mark.interop, pytest.mark.long]


def test_serf_is_no_watcher_but_accepts_the_verdict(agents, tmp_path):
    # With this profile, ordinary detection takes over half a minute.
    others = agents.cluster({"go": "serf", "a": "serfd", "b": "serfd"}, "-profile=wan")
    snapshot = f"-snapshot={tmp_path}/snapshot"
    member = agents.start("serfd", "w", snapshot, config={"fail_after": "2s"})

    def status():
        return run(SERFCTL, "status", f"-rpc-addr={member.rpc_addr}").stdout

    assert "fail_after is not in effect" in status()
    with member.client() as client:
        client.event("deploy", b"", coalesce=False)
    member.join(others["go"])
    until("it is watched", lambda: "fail_after is in effect" in member.log())
    assert "2s, watched by a, b\n" in status()
    member.signal(signal.SIGKILL)
    all_see_exactly(others.values(), {**dict.fromkeys(others, "alive"), "w": "failed"})
    assert "fail_after reached" in others["a"].log() + others["b"].log()
    assert "user-event: deploy" in others["go"].log()

    assert "#handled1" in (tmp_path / "snapshot").read_text()
    heir = agents.start("serf", "heir", snapshot)
    until("Serf rejoins from the snapshot", lambda: "a" in heir.members())
    assert "snapshot" not in heir.log()
