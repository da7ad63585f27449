"""A client takes a drain for done only when its stream says so."""

from types import SimpleNamespace

import pytest

from serfd.client.drains import result_of
from serfd.client.errors import Refused, RpcError
from serfd.client.refusals import DrainIncomplete, LastInstance

PROGRESS = {"Type": "progress", "State": {"stage": "readers", "waiting": {"lb1": "reloading"}}}


def result(*records):
    remaining = iter(records)

    async def take():
        return next(remaining, None)

    request = SimpleNamespace(result=dict, progress=None)
    with pytest.raises(StopIteration) as ended:
        result_of(request, SimpleNamespace(failure=None), SimpleNamespace(take=take)).send(None)
    return ended.value.value


def test_only_the_result_ends_a_drain():
    assert result(PROGRESS, {"Type": "result", "State": {"stage": "done"}}) == {"stage": "done"}
    with pytest.raises(RpcError, match="closed"):
        result(PROGRESS)


@pytest.mark.parametrize(
    ("code", "kind"),
    [("incomplete", DrainIncomplete), ("last-instance", LastInstance), ("later", Refused)],
)
def test_an_error_has_the_type_of_its_code_and_the_last_known_state(code, kind):
    with pytest.raises(Refused, match="no luck") as raised:
        result(PROGRESS, {"Type": "result", "Error": "no luck", "Code": code})
    assert (raised.type, raised.value.body) == (kind, PROGRESS["State"])
