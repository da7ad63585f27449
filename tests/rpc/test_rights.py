"""Who may use which command, and who counts as the author of a drain."""

import queue
import threading
from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred

from serfd.client.protocol import AUTHENTICATION_REQUIRED, INVALID_TOKEN, REPLIES_WITH_BODY
from serfd.config.settings import Config
from serfd.features.services.feature import ServicesFeature
from serfd.hooks import NodeProblem, hookimpl
from serfd.rpc import connection
from serfd.rpc.accounts import Account, Accounts, read_account
from serfd.rpc.rights import KEY_COMMANDS, KEYS_REFUSED, Right, RpcAccessRules, RpcCaller
from tests.rpc.all_commands import COMMANDS
from tests.rpc.client import OK, Client
from tests.threads import threads_on

ROOT, SHOP, ADA, STRANGER = 0, 51001, 51002, 51003
ACCOUNTS = {
    SHOP: Account("shop"),
    ADA: Account("ada", frozenset({"ops"})),
    STRANGER: Account("www-data"),
}
CLOSED = RpcAccessRules(Right.NONE, {"shop": Right.REGISTER, "@ops": Right.ADMIN})
INSTANCE = {"ID": "x", "Table": b'{"name": "web", "port": 9999, "check": {"ttl": "30s"}}'}


@pytest.fixture
def host(serve, cluster, agent, monkeypatch):
    """A daemon whose kernel reports the user that the test names for each client."""

    def look_up(uid):
        return threads_on(agent.reactor)(ACCOUNTS.__getitem__, uid)

    def host(rules=CLOSED, auth=""):
        factory = serve(auth=auth)
        factory.clients.apply(rules)
        factory.clients.accounts = SimpleNamespace(look_up=look_up)

        def client(uid, **where):
            monkeypatch.setattr(connection, "_socket_of", lambda transport: transport)
            monkeypatch.setattr(connection, "peer_user", lambda _: uid)
            return Client(factory, cluster, **where).shake_hands()

        return SimpleNamespace(client=client, clients=factory.clients)

    return host


def error_of(client, command, body=None):
    return client.ask(command, body)[0]["Error"]


@pytest.mark.parametrize("command", sorted(COMMANDS.keys() - {"handshake", "auth"}))
def test_another_user_is_refused_every_command_and_told_what_to_do(host, command):
    client = host().client(STRANGER)
    header, *body = client.ask(command, None if COMMANDS[command].fields is None else {})
    right = COMMANDS[command].right.setting
    assert header["Error"].startswith("Permission denied: the user www-data lacks")
    assert f'Use sudo; or have root add rpc_users."www-data" = "{right}"' in header["Error"]
    assert body == ([{}] if command in REPLIES_WITH_BODY else [])
    assert error_of(client, "members").startswith("Permission denied")


def test_an_application_registers_and_reports_but_controls_nothing(host, agent):
    client = host().client(SHOP)
    assert client.ask("register", INSTANCE) == [OK]
    assert client.ask("report", {"ID": "x", "Status": "passing"}) == [OK]
    for command, body in ("maintenance", {"Enable": True}), ("list-keys", None), ("leave", None):
        assert error_of(client, command, body).startswith("Permission denied")
    assert not ServicesFeature.of(agent).registry.withdrawals()
    assert client.ask("deregister", {"ID": "x"}) == [OK]


@pytest.mark.parametrize(
    ("rules", "caller", "has_auth", "right"),
    [
        (RpcAccessRules(), RpcCaller(), False, Right.ADMIN),
        (RpcAccessRules(), RpcCaller(uid=ROOT), True, Right.NONE),
        (CLOSED, RpcCaller(uid=ROOT), True, Right.ADMIN),
        (CLOSED, RpcCaller(is_local=True), False, Right.NONE),
        (CLOSED, RpcCaller(uid=ADA, account=ACCOUNTS[ADA]), False, Right.ADMIN),
        (CLOSED, RpcCaller(uid=SHOP, account=Account("ops")), False, Right.NONE),
        (CLOSED, RpcCaller(has_certificate=True), False, Right.ADMIN),
        (CLOSED, RpcCaller(has_certificate=True), True, Right.NONE),
        (CLOSED, RpcCaller(has_token=True), True, Right.ADMIN),
        (RpcAccessRules(Right.READ), RpcCaller(is_local=True), False, Right.READ),
        (RpcAccessRules(Right.READ), RpcCaller(), False, Right.NONE),
        (
            RpcAccessRules(Right.NONE, {"7": Right.WRITE}),
            RpcCaller(uid=7, account=Account("lp")),
            False,
            Right.WRITE,
        ),
    ],
)
def test_the_right_of_a_client(rules, caller, has_auth, right):
    assert rules.right_of(caller, has_auth=has_auth) == right


def test_the_empty_token_of_a_daemon_without_one_gives_no_right(host):
    client = host().client(STRANGER)
    assert client.ask("auth", {"AuthKey": ""}) == [OK]
    assert error_of(client, "members").startswith("Permission denied")


def test_a_client_without_a_user_needs_the_token(host):
    assert "set rpc_auth" in error_of(host().client(None, host="10.0.0.9"), "members")
    client = host(auth="secret").client(None, host="10.0.0.9")
    assert error_of(client, "members") == AUTHENTICATION_REQUIRED
    assert client.ask("auth", {"AuthKey": "secret"}) == [OK]
    assert error_of(client, "reload") == ""


def test_a_lesser_right_does_not_make_guessing_the_token_fast(host):
    client = host(auth="secret").client(SHOP)
    answers = [client.ask("auth", {"AuthKey": "wrong"}) for _ in range(5)]
    assert answers[0][0]["Error"] == INVALID_TOKEN
    assert answers[-1] == []


def test_new_rules_disconnect_only_those_whose_right_they_lower(host):
    daemon = host()
    root, shop, stranger = map(daemon.client, (ROOT, SHOP, STRANGER))
    daemon.clients.apply(RpcAccessRules(Right.NONE, {"www-data": Right.READ}))
    assert [each.hung_up_on for each in (root, shop, stranger)] == [False, True, False]
    assert error_of(stranger, "members") == ""


def test_a_user_whose_reload_closes_rpc_still_gets_the_reply(host):
    daemon = host(RpcAccessRules())
    client, reload = daemon.client(STRANGER), daemon.clients.reload
    client.protocol.reload = lambda: daemon.clients.apply(CLOSED) or reload()
    assert error_of(client, "reload") == ""
    assert client.hung_up_on


@pytest.mark.parametrize("command", ["maintenance", "drain", "member-maintenance"])
@pytest.mark.parametrize(
    ("anonymous", "uid", "claimed", "author"),
    [
        (Right.NONE, ADA, "bob", "ada"),
        (Right.NONE, ROOT, "bob", "bob"),
        (Right.NONE, ROOT, "", "root"),
        (Right.ADMIN, None, "bob", "bob"),
        (Right.ADMIN, ADA, "bob", "bob"),
        (Right.ADMIN, ADA, "", "ada"),
    ],
)
def test_the_author_of_a_drain_is_the_kernels_user_unless_that_is_root_or_rpc_is_open(
    host, agent, cluster, command, anonymous, uid, claimed, author
):
    body = {"Node": "n1", "Enable": True, "Force": True, "Timeout": 10**10, "By": claimed}
    host(CLOSED._replace(anonymous=anonymous)).client(uid).ask(command, body)
    cluster.run(1)
    assert [each.by for each in ServicesFeature.of(agent).registry.withdrawals()] == [
        f"{author} on n1"
    ]


def test_the_drain_of_a_shutdown_names_no_user(host, agent):
    host().client(ROOT).ask("maintenance-until-restart", {})
    assert [(it.author, it.by) for it in ServicesFeature.of(agent).registry.withdrawals()] == [
        ("shutdown", "")
    ]


@pytest.mark.parametrize(
    ("settings", "error"),
    [
        ({"rpc_anonymous": "all"}, "rpc_anonymous 'all' is unknown"),
        ({"rpc_anonymous": "none", "rpc_users": {"a": "none"}}, "rpc_users.a 'none' is unknown"),
        ({"rpc_anonymous": "admin", "rpc_users": {"a": "read"}}, "rpc_users has no effect"),
    ],
)
def test_settings_that_cannot_work_are_refused(settings, error):
    with pytest.raises(ValueError, match=error):
        Config(**settings)


def test_clients_of_one_user_share_a_slow_lookup_and_survive_its_failure():
    calls, answered, asked, found = queue.Queue(), threading.Event(), [], []

    def read(uid):
        asked.append(uid)
        answered.wait(10)
        raise OSError("the directory server is down")

    accounts = Accounts(SimpleNamespace(callFromThread=lambda *call: calls.put(call)), read)
    gone = accounts.look_up(ADA).addErrback(lambda _: None)
    accounts.look_up(ADA).addCallback(found.append)
    gone.cancel()
    answered.set()
    function, outcome = calls.get(timeout=10)
    function(outcome)
    assert (asked, found) == ([ADA], [Account(str(ADA))])


def test_accounts_come_from_the_systems_database():
    assert read_account(0).name == "root"
    assert "root" in read_account(0).groups
    assert read_account(4_000_000_123) == Account("4000000123")


def test_only_an_admin_sees_the_secret_of_a_handler(host, agent, monkeypatch):
    handlers = ["user=page --token s3same", "query=units reload nginx"]
    monkeypatch.setattr(agent, "_config", Config(event_handlers=handlers))
    daemon = host()
    for user, shown in (SHOP, "page"), (ADA, "page --token s3same"):
        _, stats = daemon.client(user).ask("stats")
        assert stats["event_handlers"] == {"user:": shown, "query:": "units reload nginx"}


KEYED = {"encrypt_key": "MDEyMzQ1Njc4OWFiY2RlZg=="}


@pytest.mark.parametrize(
    ("settings", "address", "as_serf", "right"),
    [
        ({}, "127.0.0.1", False, Right.WRITE),
        (KEYED, "::1", False, Right.STATUS),
        ({"keyring_file": "keys"}, "127.0.0.1", False, Right.STATUS),
        (KEYED, "127.0.0.1", True, Right.SERF),
        ({**KEYED, "rpc_anonymous": "read"}, "127.0.0.1", True, Right.READ),
        (KEYED, "0.0.0.0", False, Right.STATUS),
        (KEYED, "0.0.0.0", True, Right.ADMIN),
        ({}, "0.0.0.0", False, Right.ADMIN),
        (KEYED, None, False, Right.ADMIN),
        ({"rpc_users": {"ada": "admin"}}, "127.0.0.1", False, Right.WRITE),
        ({**KEYED, "rpc_users": {"ada": "read"}}, None, False, Right.STATUS),
        ({"rpc_auth": "secret"}, "127.0.0.1", False, Right.NONE),
        ({"rpc_auth": "secret", "rpc_users": {"ada": "read"}}, "127.0.0.1", True, Right.NONE),
    ],
)
def test_the_default_right_of_another_user(settings, address, as_serf, right):
    config = Config(**settings)
    rules = RpcAccessRules.of(config, host=address, as_serf=as_serf)
    caller = RpcCaller(is_local=True, uid=STRANGER, account=ACCOUNTS[STRANGER])
    assert rules.right_of(caller, has_auth=bool(config.rpc_auth)) is right


@pytest.mark.parametrize("address", ["0.0.0.0", "::", "10.0.0.7"])
def test_a_member_with_a_key_takes_no_orders_from_another_host(host, address):
    daemon = host(RpcAccessRules.of(Config(**KEYED), host=address))
    event = {"Name": "deploy", "Payload": b"", "Coalesce": False}
    other_host = daemon.client(None, host="10.0.0.9")
    for command, body in ("event", event), ("members", None), ("leave", None):
        assert "set rpc_auth" in error_of(other_host, command, body)
    assert error_of(daemon.client(ROOT, host="10.0.0.7"), "event", event) == ""


@pytest.mark.parametrize(
    ("settings", "as_serf"),
    [({}, False), (KEYED, True), (KEYED | {"rpc_anonymous": "admin"}, False)],
)
def test_rpc_that_the_operator_has_opened_serves_another_host(host, settings, as_serf):
    daemon = host(RpcAccessRules.of(Config(**settings), host="0.0.0.0", as_serf=as_serf))
    assert error_of(daemon.client(None, host="10.0.0.9"), "reload") == ""


def test_serfs_name_keeps_serfs_commands_but_those_on_keys(host, join_n2):
    client = host(RpcAccessRules(Right.SERF)).client(STRANGER)
    assert error_of(client, "monitor", {"LogLevel": "ERR"}) == ""
    assert error_of(client, "list-keys").startswith("Permission denied")
    assert error_of(client, "reload").startswith("Permission denied")
    assert {COMMANDS[name].right for name in ("leave", "force-leave")} == {Right.SERF}
    assert COMMANDS["join"].right is Right.WRITE


@pytest.mark.parametrize("command", sorted(KEY_COMMANDS))
@pytest.mark.parametrize("uid", [STRANGER, None])
def test_open_rpc_gives_no_command_on_keys(host, command, uid):
    client = host(RpcAccessRules()).client(uid)
    body = None if command == "list-keys" else {"Key": KEYED["encrypt_key"]}
    assert error_of(client, command, body) == KEYS_REFUSED
    assert error_of(client, "reload") == ""


@pytest.mark.parametrize(
    ("rules", "caller"),
    [
        (RpcAccessRules(), RpcCaller(uid=ROOT)),
        (RpcAccessRules(), RpcCaller(has_token=True)),
        (RpcAccessRules(), RpcCaller(has_certificate=True)),
        (RpcAccessRules(), RpcCaller(has_socket=True, uid=STRANGER)),
        (CLOSED, RpcCaller(uid=ADA, account=ACCOUNTS[ADA])),
    ],
)
def test_an_admin_that_is_known_may_use_the_keys(rules, caller):
    assert rules.trusts_with_keys(caller)


def test_a_new_client_authority_gives_nothing_to_a_client_that_has_connected_without_one(host):
    daemon = host()
    stranger, shop = map(daemon.client, (STRANGER, SHOP))
    daemon.clients.apply(RpcAccessRules(needs_certificate=True))
    assert error_of(stranger, "members").startswith("Permission denied")
    assert shop.hung_up_on


def test_capped_rules_lower_rights_and_raise_none():
    shop = RpcCaller(is_local=True, uid=SHOP, account=ACCOUNTS[SHOP])
    opened = RpcAccessRules().capped_by(CLOSED)
    assert opened.right_of(RpcCaller(), has_auth=False) is Right.NONE
    assert opened.right_of(shop, has_auth=False) is Right.REGISTER
    lowered = RpcAccessRules(Right.READ).capped_by(opened)
    opened_again = RpcAccessRules().capped_by(lowered)
    assert opened_again.right_of(shop, has_auth=False) is Right.READ
    assert len(RpcAccessRules().capped_by(RpcAccessRules().capped_by(opened_again)).ceilings) == 3


@pytest.mark.parametrize("wanted", ["", "*", "user", "user:rotate", "member-join,query:ask"])
def test_a_user_of_a_member_with_a_key_streams_no_payloads(host, wanted):
    client = host(RpcAccessRules(Right.STATUS)).client(STRANGER)
    assert "www-data lacks the right 'read'" in error_of(client, "stream", {"Type": wanted})
    assert error_of(client, "stream", {"Type": "member-update"}) == ""


class Quoting:
    def __init__(self, agent):
        self.agent = agent

    @hookimpl
    def user_event(self, event):
        quoted = event.payload.decode()
        self.agent.report_problem(NodeProblem("rotation", f"refused {quoted}", f"undo {quoted}"))
        self.agent.record("rotation", quoted)
        raise ValueError(quoted)


@pytest.mark.parametrize(("right", "sees_it"), [(Right.STATUS, False), (Right.READ, True)])
def test_nor_does_it_see_an_error_that_quotes_one(host, cluster, right, sees_it):
    cluster.load(Quoting)
    with cluster.errors_allowed():
        for number in range(4):
            cluster.user_event(f"rotate{number}", "hunter2")
        cluster.run(5)
    client = host(RpcAccessRules(right)).client(STRANGER)
    for command in ("problems", "cluster-status", "plugins", "history"):
        replies = client.ask(command, {} if command == "history" else None)
        cluster.run(5)
        replies += client.received()
        assert ("hunter2" in str(replies)) == sees_it, command
    kinds = [problem["kind"] for problem in client.ask("problems")[1]["Problems"]]
    assert "rotation" in kinds


def test_a_slow_directory_server_delays_no_client_whose_name_does_not_matter(host):
    daemon = host(RpcAccessRules(Right.WRITE))
    daemon.clients.accounts = SimpleNamespace(look_up=lambda uid: Deferred())
    assert error_of(daemon.client(STRANGER), "members") == ""
