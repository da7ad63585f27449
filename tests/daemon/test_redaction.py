"""The text of a plugin's exception leaves the daemon without secrets."""

import pytest

from serfd.config import files
from serfd.config.load import check, load
from serfd.config.outside import OutsideText
from serfd.config.outside_secrets import without_outside_secrets
from serfd.config.redaction import redacted, remember_secrets
from serfd.daemon.effective_config import hidden_values
from serfd.hooks import ConfigError, DrainIncomplete

TOKEN = "4f9c1e77b2a05d36"
SHOWN = "<hidden> at https://dns.example:8443/<hidden>"
SOURCE = """
from serfd.hooks import Struct, hookimpl, keep_in_step

class Plugin:
    class Settings(Struct):
        token: str
        fails_in: str

    def __init__(self, agent, settings):
        self.settings = settings
        self.fail("__init__")
        keep_in_step(agent, lambda members: self.fail("keep_in_step"))
        self.agent = agent

    @hookimpl
    def start(self):
        self.agent.add_reader(lambda change: self.fail("reader"))
        self.fail("start")

    def fail(self, place):
        if place == self.settings.fails_in:
            raise OSError(f"{self.settings.token} at https://dns.example:8443/" + "b81d" + "03aa")
"""


@pytest.fixture(autouse=True)
def _forget_secrets():
    yield
    remember_secrets("n1", [])


@pytest.mark.parametrize(
    ("table", "text", "shown"),
    [
        ({"token": TOKEN}, f"bad token {TOKEN}!", "bad token <hidden>!"),
        ({"token": "1234567"}, "row 1234567", None),
        ({"zone": "example.org"}, "no example.org", None),
        ({"api_key": 12345678}, "key 12345678", "key <hidden>"),
        ({"password": "p@ss/w0rd +"}, "pw=p%40ss%2Fw0rd+%2B", "pw=<hidden>"),
        ({"password": "back\\slash"}, repr("back\\slash"), "'<hidden>'"),
        ({"headers": {"X-Id": f"Bearer {TOKEN}"}}, f"{TOKEN} expired", "<hidden> expired"),
        ({"accounts": [{"secret": TOKEN}]}, TOKEN, "<hidden>"),
        ({"command": ["redis-cli", "-a", TOKEN]}, f"redis-cli -a {TOKEN}", "redis-cli -a <hidden>"),
        ({"command": "redis-cli -a opensesame"}, "redis-cli: opensesame", "redis-cli: <hidden>"),
        ({"dsn": f"host=db password={TOKEN}"}, f"wrong: {TOKEN}", "wrong: <hidden>"),
        ({"body": f'{{"severity": "{TOKEN}"}}'}, f"severity {TOKEN}", "severity <hidden>"),
        (
            {"url": f"https://chat.example/services/{TOKEN}"},
            f"chat.example has no services at /services/{TOKEN}, nor {TOKEN}",
            "chat.example has no services at /<hidden>, nor <hidden>",
        ),
        ({"url": "https://me:open%20sesame@db/"}, "open sesame is wrong", "<hidden> is wrong"),
        (
            {},
            "for 'https://me:pw@[::1]:80/a?b#c', again",
            "for 'https://<hidden>@[::1]:80/<hidden>', again",
        ),
        ({"token_file": "/etc/a/api.txt"}, "No such file: '/etc/a/api.txt'", None),
        ({"auth": {"key_dir": "/etc/a/keys"}}, "cannot list /etc/a/keys", None),
        (
            {"a_file": "/etc/a/zone.txt", "check": "test -s /etc/a/zone.txt"},
            "/etc/a/zone.txt",
            None,
        ),
        ({"a_file": "zone.txt", "env": {"ZONE": "zone.txt"}}, "no zone.txt", None),
        ({"a_file": "/srv/records/a", "check": "df /srv/records"}, "no /srv/records/a", None),
        ({"things": {"database": {"lost": ["demote", "database"]}}}, "database is lost", None),
        ({"things": {"database": {}}, "command": "up --name=database"}, "no database", None),
        ({"server": "10.0.0.10:53", "command": "dig '10.0.0.10:53'"}, "no 10.0.0.10:53", None),
        ({"title": "the first zone", "command": ["a", "the first zone"]}, "the first zone", None),
        ({"note": "opensesame!", "command": "a opensesame"}, "opensesame", "<hidden>"),
        ({"user": "postgres", "password": "postgres"}, "bad postgres", "bad <hidden>"),
        ({"user": "postgres", "env": {"PW": "postgres"}}, "bad postgres", "bad <hidden>"),
        ({"data_dir": "/srv/postgres", "command": "a -p postgres"}, "postgres", "<hidden>"),
        ({"env": {"a_file": "opensesame"}}, "opensesame", "<hidden>"),
        ({"key_file": f"https://me:{TOKEN}@db/"}, TOKEN, "<hidden>"),
        ({"verify": [f"http://me:{TOKEN}@db/"]}, f"no {TOKEN}", "no <hidden>"),
        ({"verify": [f"http://me:{TOKEN}@db/", "a"]}, f"no {TOKEN}", "no <hidden>"),
        ({"verify": f"http://me:{TOKEN}@db/ a"}, f"no {TOKEN}", "no <hidden>"),
        ({}, "http://db:80?id=1 and http://db/.", "http://db:80/<hidden> and http://db/."),
    ],
)
def test_what_print_config_hides_is_hidden_and_so_is_the_path_of_any_url(table, text, shown):
    remember_secrets("n1", hidden_values(load([], flags={"plugins": {"mine": table}})))
    assert redacted(text) == redacted(redacted(text)) == (shown or text)


def test_a_reload_keeps_the_former_secrets_hidden():
    remember_secrets("n1", hidden_values(load([], flags={"rpc_auth": TOKEN})))
    remember_secrets("n1", ["another secret"], is_reload=True)
    assert redacted(f"{TOKEN}, another secret") == "<hidden>, <hidden>"


@pytest.fixture
def file(tmp_path):
    (file := tmp_path / "records.py").write_text(SOURCE)
    return file


@pytest.mark.parametrize("own_process", [False, True])
@pytest.mark.parametrize("place", ["start", "keep_in_step"])
def test_neither_status_nor_log_has_the_secrets_of_a_failure(
    serf_cluster, file, place, own_process
):
    cluster = serf_cluster(1)
    with cluster.errors_allowed():
        cluster.load(file, token=TOKEN, fails_in=place, own_process=own_process)
        cluster.run(10)
    for text in (str(cluster.problems()), cluster.stats().last_error, cluster.log):
        assert SHOWN in text
        assert TOKEN not in text
        assert "b81d03aa" not in text


@pytest.mark.parametrize("own_process", [False, True])
def test_a_refused_reload_does_not_quote_its_new_secrets(serf_cluster, file, own_process):
    with pytest.raises(ConfigError, match=f"OSError: {SHOWN}$"):
        serf_cluster(1).load(file, token=TOKEN, fails_in="__init__", own_process=own_process)


@pytest.mark.slow
def test_a_drain_does_not_quote_the_secrets_of_a_reader(serf_cluster, file):
    cluster = serf_cluster(2)
    cluster.load(file, token=TOKEN, fails_in="reader")
    with cluster.errors_allowed(), pytest.raises(DrainIncomplete, match=SHOWN):
        cluster.drain("n2", timeout=5)


@pytest.mark.parametrize(
    ("handler", "event"),
    [
        ("member-join, member-leave=notify {}", "member-leave"),
        ("member-join, member-leaves = notify {}", "member-leaves"),
        ("member-join, user:deploy-shop=notify {}", "deploy-shop"),
        ("user=notify service-changed {}", "service-changed"),
        ("member-join notify {} --to=ops", "member-join"),
    ],
)
def test_a_handlers_events_are_no_secret_unlike_its_arguments(handler, event):
    config = load([], flags={"event_handlers": [handler.format(TOKEN)]})
    assert {event, TOKEN}.intersection(hidden_values(config)) == {TOKEN}


def test_hiding_spares_the_words_that_a_secret_has_by_chance():
    secrets = ["clickhouse", "describe-instances", "correcthorsebattery", TOKEN, f"a{TOKEN}"]
    remember_secrets("n1", map(OutsideText, secrets))
    for hide in (redacted, without_outside_secrets):
        text = "No module named 'clickhouse', and 2 instances"
        assert hide(f"{text} of clickhouse") == f"{text} of <hidden>"
        assert hide(f"No module named 'a{TOKEN}'") == "No module named '<hidden>'"
    assert without_outside_secrets("correcthorse…") == "<hidden>…"


def test_the_arguments_of_a_seed_command_from_a_file_are_hidden_in_any_output(tmp_path):
    seeds = f"seed.example.org,exec=seeds -t {TOKEN}"
    (tmp_path / "seeds").write_text(seeds)
    (tmp_path / "a.toml").write_text('from_file.retry_join = "seeds"')
    remember_secrets("n1", hidden_values(load([tmp_path])))
    assert without_outside_secrets(f"seed.example.org {TOKEN}") == "seed.example.org <hidden>"


@pytest.fixture
def logged(tmp_path):
    """Returns what the log shows of a text, if a setting has its value from a variable."""

    def logged(key, value, text):
        (tmp_path / "a.toml").write_text(f'from_env.{key} = "VALUE"')
        config = check(files.read([tmp_path], variables={"VALUE": value}.get))
        remember_secrets("n1", hidden_values(config))
        return without_outside_secrets(text)

    return logged


@pytest.mark.parametrize(
    ("key", "value", "text"),
    [
        ("retry_join", "auth-server-1:7946,exec=seeds a", "auth-server-1 has joined"),
        ("advertise", "authserver:7946", "authserver has joined"),
        ("tags.mode", "auth=kerberos", "kerberos is down"),
        ("retry_join", "exec=aws ec2 describe-instances", "2 instances"),
        ("plugins.webhook.url", f"https://a.example/services/{TOKEN}", "2 services"),
    ],
)
def test_a_public_word_from_a_variable_stays_in_the_log(logged, key, value, text):
    assert logged(key, value, text) == text


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("plugins.webhook.url", "https://a.example/opensesame?priority=high"),
        ("plugins.webhook.url", "https://a.example/opensesame/send"),
        ("plugins.webhook.url", "https://a.example/alerts-opensesame"),
        ("plugins.webhook.secret", "said.opensesame.twice"),
        ("retry_join", "a,exec=seeds opensesame"),
    ],
)
def test_a_token_of_small_letters_within_a_secret_is_hidden(logged, key, value):
    assert logged(key, value, "opensesame is unknown") == "<hidden> is unknown"


@pytest.mark.parametrize("hide", [redacted, without_outside_secrets])
def test_a_whole_secret_is_hidden_even_where_it_reads_like_an_allowed_value(hide):
    remember_secrets("n1", [OutsideText("correct-horse")])
    assert "horse" not in hide("the token must be 'correct-horse'")


@pytest.mark.parametrize("piece", ["trueZq81xw", "true-+Zq81xw"])
def test_a_cut_secret_is_hidden_even_if_it_begins_like_an_allowed_value(piece):
    remember_secrets("n1", [OutsideText(f"{piece}-and-more")])
    assert without_outside_secrets(f"it must be {piece}…") == "it must be <hidden>…"
    assert without_outside_secrets("it must be true or false.") == "it must be true or false."


@pytest.mark.parametrize("hide", [redacted, without_outside_secrets])
def test_a_secret_that_contains_the_error_of_an_import_is_hidden(hide):
    secret = "k1 No module named 'x' k2"
    remember_secrets("n1", [OutsideText(secret)])
    assert hide(f"got {secret}.") == "got <hidden>."
