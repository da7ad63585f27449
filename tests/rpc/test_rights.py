"""Who may use which command, and who counts as the author of a drain."""

import queue
import threading
from types import SimpleNamespace

import pytest
from twisted.internet.defer import succeed

from serfd.client.protocol import AUTHENTICATION_REQUIRED, INVALID_TOKEN, REPLIES_WITH_BODY
from serfd.config.settings import Config
from serfd.features.rpc_commands import COMMANDS
from serfd.rpc import connection
from serfd.rpc.accounts import Account, Accounts, read_account
from serfd.rpc.rights import Caller, Right, Rules, needed_for
from tests.rpc.client import OK, Client

ROOT, SHOP, ADA, STRANGER = 0, 51001, 51002, 51003
ACCOUNTS = {
    SHOP: Account("shop"),
    ADA: Account("ada", frozenset({"ops"})),
    STRANGER: Account("www-data"),
}
CLOSED = Rules(Right.NONE, {"shop": Right.REGISTER, "@ops": Right.ADMIN})
INSTANCE = {"ID": "x", "Table": b'{"name": "web", "port": 9999, "check": {"ttl": "30s"}}'}


@pytest.fixture
def host(serve, cluster, monkeypatch):
    """A daemon whose kernel reports the user that the test names for each client."""

    def host(rules=CLOSED, auth=""):
        factory = serve(auth=auth)
        factory.clients.apply(rules)
        factory.clients.accounts = SimpleNamespace(look_up=lambda uid: succeed(ACCOUNTS[uid]))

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
    right = needed_for(command).name.lower()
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
    assert not agent.registry.withdrawals()
    assert client.ask("deregister", {"ID": "x"}) == [OK]


@pytest.mark.parametrize(
    ("rules", "caller", "has_auth", "right"),
    [
        (Rules(), Caller(), False, Right.ADMIN),
        (Rules(), Caller(uid=ROOT), True, Right.NONE),
        (CLOSED, Caller(uid=ROOT), True, Right.ADMIN),
        (CLOSED, Caller(is_local=True), False, Right.NONE),
        (CLOSED, Caller(uid=ADA, account=ACCOUNTS[ADA]), False, Right.ADMIN),
        (CLOSED, Caller(uid=SHOP, account=Account("ops")), False, Right.NONE),
        (CLOSED, Caller(has_certificate=True), False, Right.ADMIN),
        (CLOSED, Caller(has_certificate=True), True, Right.NONE),
        (CLOSED, Caller(has_token=True), True, Right.ADMIN),
        (Rules(Right.READ), Caller(is_local=True), False, Right.READ),
        (Rules(Right.READ), Caller(), False, Right.NONE),
        (Rules(Right.NONE, {"7": Right.WRITE}), Caller(uid=7, account=Account("lp")), False, 3),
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
    daemon.clients.apply(Rules(Right.NONE, {"www-data": Right.READ}))
    assert [each.hung_up_on for each in (root, shop, stranger)] == [False, True, False]
    assert error_of(stranger, "members") == ""


def test_a_user_whose_reload_closes_rpc_still_gets_the_reply(host):
    daemon = host(Rules())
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
    assert [each.by for each in agent.registry.withdrawals()] == [f"{author} on n1"]


def test_the_drain_of_a_shutdown_names_no_user(host, agent):
    host().client(ROOT).ask("maintenance-until-restart", {})
    assert [(it.author, it.by) for it in agent.registry.withdrawals()] == [("shutdown", "")]


@pytest.mark.parametrize(
    ("settings", "error"),
    [
        ({"rpc_anonymous": "all"}, "rpc_anonymous 'all' is unknown"),
        ({"rpc_anonymous": "none", "rpc_users": {"a": "none"}}, "rpc_users.a 'none' is unknown"),
        ({"rpc_users": {"a": "read"}}, "rpc_users has no effect"),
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
