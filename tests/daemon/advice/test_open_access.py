"""The warnings about settings that let every local user control the member."""

import pytest

from serfd.config.settings import Config
from serfd.daemon.advice.open_access import open_access, unknown_rpc_users
from serfd.rpc.rights import RpcAccessRules

CLOSED = {"rpc_anonymous": "none"}
WRITABLE = {"anonymous": "write"}


@pytest.mark.parametrize(
    ("settings", "cause"),
    [
        ({}, None),
        ({"encrypt_key": "", "rpc_anonymous": "admin"}, None),
        ({"rpc_anonymous": "admin"}, "register services over RPC"),
        ({"rpc_auth": "secret"}, None),
        ({"rpc_addr": "unix:/run/s", "rpc_socket_mode": "0660"}, None),
        ({"rpc_addr": "unix:/run/s", "rpc_socket_mode": "0666"}, "register services over RPC"),
        ({"rpc_anonymous": "read"}, None),
        ({"rpc_anonymous": "register", "rpc_auth": "secret"}, "register services over RPC"),
        ({**CLOSED, "plugins": {"http": {}}}, None),
        ({**CLOSED, "plugins": {"http": WRITABLE}}, "over HTTP"),
        ({**CLOSED, "plugins": {"api": {"plugin": "http", **WRITABLE}}}, "over HTTP"),
        ({**CLOSED, "plugins": {"http": {"listen": ["unix:/run/h"], **WRITABLE}}}, None),
    ],
)
def test_what_is_open_to_every_user_gets_a_warning(settings, cause):
    config = Config(**{"encrypt_key": "MDEyMzQ1Njc4OWFiY2RlZg==", **settings})
    rules = RpcAccessRules.of(config, host=None if config.rpc_socket else "127.0.0.1")
    found = list(open_access(config, rules))
    assert [(it.severity, cause in it.cause) for it in found] == [("warning", True)] * bool(cause)


def test_misspelled_users_and_groups_are_named():
    users = dict.fromkeys(("root", "@root", "51001", "no-such-user", "@no-such-group"), "read")
    causes = [each.cause for each in unknown_rpc_users(Config(**CLOSED, rpc_users=users))]
    assert [each.split("'")[1] for each in causes] == ["no-such-user", "@no-such-group"]
