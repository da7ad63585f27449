"""`serfctl doctor` with an agent that does not finish."""

import pytest

from serfd.ctl.commands import diagnosis
from tests.ctl.runs import done
from tests.fake_agent import HELLO, RecordedAgent, reply

BEGUN = HELLO + reply(2) + reply(2, "", {"Type": "progress", "Progress": "n2: UDP"})


@pytest.mark.slow
def test_the_doctor_gives_up_on_an_agent_that_freezes_during_a_test(run, monkeypatch):
    monkeypatch.setattr(diagnosis, "_TEST_TIME_MAX", 0.5)
    with RecordedAgent(BEGUN) as agent:
        code, _, err = run("doctor", "-rpc-addr", agent.address, "-rpc-timeout=1s")
    assert code == 1
    assert "to `doctor` within 1.5 s" in err


@pytest.mark.parametrize("records", [HELLO + reply(2), BEGUN])
def test_tests_that_end_without_a_diagnosis_are_a_failure(run, records):
    with RecordedAgent(records + done()) as agent:
        found = run("doctor", "-rpc-addr", agent.address)
    assert found == (1, "", "The agent has not finished the tests: see its log.\n")
