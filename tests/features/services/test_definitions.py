"""Text in registered instances: what is accepted, and how it is stored."""

import json

import msgspec
import pytest

from serfd.config.durations import Seconds
from serfd.config.services import ServiceCheck, ServiceSettings
from serfd.features.services.definitions import Definitions
from serfd.features.services.services_file import Converted, StoredMaintenance, as_json, from_json
from serfd.features.services.withdrawals import Withdrawal
from serfd.protocol.formats import Unknowns

TEXT = "10\xa0GB 👩\u200d💻 \U000efffd"


def test_spaces_and_joiners_are_stored_as_printable_text():
    settings = ServiceSettings(
        tags=(TEXT,), meta={TEXT: TEXT}, check=ServiceCheck(ttl=Seconds(5.0))
    )
    withdrawals = (
        Withdrawal(author="operator", instance=TEXT, reason="why"),
        Withdrawal(author="shutdown", service=TEXT, reason="reboot", returned=(TEXT,)),
    )
    maintenance = StoredMaintenance(withdrawals, {TEXT: TEXT}, is_drained=True)
    registered = Definitions().with_instance(TEXT, settings), maintenance, {TEXT: "containers"}
    stored = msgspec.json.encode(as_json(*registered, Converted())).decode()
    assert stored.isprintable()
    assert from_json(json.loads(stored), Unknowns(), Converted()) == registered


def test_a_name_must_fit_with_its_escapes():
    with pytest.raises(ValueError, match="too long: its special spaces"):
        Definitions().with_instance("\xa0" * 100, ServiceSettings())


@pytest.mark.parametrize(
    "check",
    [
        {"http": "http://db/", "complete_body": False},
        {"http": "http://db/", "show_body": True},
        {"grpc": "db:1/a.B", "tls": True, "server_name": "db"},
        {"tcp": "db:1", "tls": True},
    ],
)
def test_a_check_is_stored_once_with_all_its_keys(check):
    instances = {"a": ServiceSettings(name="a", warning_weight=0)}
    checks = [("c", "a", ServiceCheck(**check))]
    registered = Definitions(instances).with_checks(checks, are_stored=True)
    stored = json.loads(
        msgspec.json.encode(as_json(registered, StoredMaintenance(), {}, Converted()))
    )
    assert stored["instances"]["a"].keys() == {"name", "meta"}
    assert stored["checks"]["c"] == {"instance": "a", "check": check}
    assert from_json(stored, Unknowns(), Converted())[0] == registered
