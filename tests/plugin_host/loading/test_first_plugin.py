"""The mistakes of a first plugin get the line to write."""

import pytest

pytestmark = pytest.mark.usefixtures("both_modes")

RIGHT = "`from serfd.hooks import hookimpl`"
OTHER_MARKER = "import pluggy\nhookimpl = pluggy.HookimplMarker('serf')\n"


@pytest.mark.parametrize(
    ("source", "line"),
    [
        ("from serfd import hookimpl", RIGHT),
        ("from pluggy import hookimpl", RIGHT),
        ("from serfd.hooks import hook", RIGHT),
        ("from serfd import keep_in_step", RIGHT),
        ("from serfd.plugin import Plugin", RIGHT),
        ("import serfctl", RIGHT),
        ("import serfd\n@serfd.hook\ndef start(): ...", RIGHT),
        ("@hookimpl\ndef start(): ...", RIGHT),
        (f"{OTHER_MARKER}@hookimpl\ndef start(): ...", RIGHT),
        (f"{OTHER_MARKER}class Mine:\n  @hookimpl\n  def start(self): ...", RIGHT),
        ("import serfd_client", "`import serfd.client as serfd_client`"),
        ("from serfd_client.aio import connect", "`import serfd.client as serfd_client`"),
    ],
)
def test_a_wrong_import_gets_the_right_one_and_nothing_to_install(plugins, source, line):
    (plugins.own / "a.py").write_text(source)
    error = plugins.error("a")
    assert line in error
    assert "install" not in error
    plugins.write("a", f"{line.strip('`')}\nclass Plugin: ...")
    assert plugins.load("a")


def test_a_class_with_another_marker_loads_with_a_warning(plugins, caplog):
    plugins.write("a", f"{OTHER_MARKER}class Plugin:\n  @hookimpl\n  def start(self): ...")
    assert plugins.load("a")
    assert f"start is marked by HookimplMarker('serf') (replace that with {RIGHT})" in caplog.text


@pytest.mark.parametrize(("key", "example"), [("names", '["x"]'), ("tokens", '["...", "..."]')])
def test_a_string_for_a_list_gets_an_example_without_secrets(plugins, key, example):
    plugins.write("a", f"class Plugin:\n  class Settings(Struct):\n    {key}: list[str]")
    assert plugins.error(a={key: "x"}).endswith(f". Write a list, as in {example}")


def test_a_setting_without_a_type_is_told_to_have_one(plugins):
    plugins.write("a", "class Plugin:\n  class Settings(Struct):\n    url = ''")
    assert plugins.error(a={"url": "x"}).endswith("a type in Plugin.Settings, as in `url: str`")


def test_an_init_that_takes_a_config_is_shown_the_class_to_write(plugins):
    path = plugins.write("a", "class Plugin:\n  def __init__(self, agent, config): ...")
    assert f"at {path}:6. Add `class Settings(Struct): url: str` to" in plugins.error("a")


@pytest.mark.parametrize("option", ["once", "durable", "colour"])
def test_an_option_in_the_mark_is_sent_to_the_plugins_table(plugins, option):
    plugins.write_module("a", f"@hookimpl({option}=True)\ndef member_failed(): ...")
    assert (f"{option} belongs in the plugin's table" in plugins.error("a")) is (option != "colour")
