"""What the main reference for plugins shows: one way for each need.

All else that is public goes to the page for advanced use, under its subject in api_subjects.py.
"""

HOOKS = """first_tags start stop member_join member_leave member_failed member_down member_up
    member_update service_changed user_event events_lost query"""

NAMES = {
    "keep_in_step": "",
    "InStep": "holder refresh close",
    "Agent": """name me members member services update_tags user_event query in_thread run later
        every sleep logger report_problem wall_clock state_dir""",
    "Member": "name ip address tags status since as_json",
    "Status": "ALIVE LEAVING LEFT FAILED text",
    "Instance": "member service key host address health is_healthy weight",
    "Health": "PASSING WARNING CRITICAL",
    "HealthText": "",
    "Service": "name id port tags meta",
    "ServiceChange": "before after instance healthy total time is_initial",
    "UserEvent": "ltime name payload text",
    "Query": "name payload source text",
    "Answers": "close",
    "QueryAnswer": "sender payload text",
    "ProcessResult": "status stdout stderr timed_out status_text",
    "NodeProblem": "kind cause remedy subject is_outage",
    "hookimpl": "",
    "on_event": "",
    "Struct": "",
    "Meta": "",
    "Seconds": "",
    "RetryLater": "",
    "CommandError": "",
    "ConfigError": "",
    "SerfCluster": """log names load reload plugin problems errors_allowed join leave fail
        restart update_tags set_service user_event query run""",
    "HookFailed": "",
}
"""The names in the order of the page, each with those of its attributes that the page shows."""

EXPLAINED = {
    "keep_in_step": "Call this in the plugin's `__init__`; the plugin needs no hook. "
    "[Keep something in step](../guides/keep-in-step.md) explains it.",
}
"""Functions that a guide explains. Their entries have a link to it, and their arguments."""

INTRODUCTION = """\
# Plugin API

This page has what most plugins need, and [Python plugins](../guides/plugins.md) shows it in use.
Import `SerfCluster` and `HookFailed` from `serfd.testing`, and all other classes and functions from
`serfd.hooks`. The [page for advanced use](plugin-api-advanced.md) has the rest of the API.

Times are in seconds. A *node* is a member; *this node* is the one on which the plugin runs. Await a
result of Twisted's type `Deferred[X]` in an `async def` to get the `X`."""

ABOUT_EXAMPLES = "Each example is a whole plugin once you add `from serfd.hooks import hookimpl`."

ADVANCED_INTRODUCTION = """\
# Plugin API for advanced use

This page has all that is public and not in the [main reference](plugin-api.md), which is enough for
most plugins. It is as stable as the rest. [The plugin toolkit](plugin-toolkit.md) has examples.
Import the classes of the testing kit from `serfd.testing`, and all others from `serfd.hooks`. A
type that neither page lists may appear in a signature, but is not part of the API."""

COMPONENTS_IN_BRIEF = "Few other plugins need these. Each name links to its fields and methods."

COMPONENTS_INTRODUCTION = """\
# Components of the bundled plugins

The [plugin API](../reference/plugin-api-advanced.md) has a line for each of these names, and this
page has their fields and methods. They are as stable as the rest. Import them from
`serfd.hooks`."""

FOREIGN = {
    "Struct": "The base class of a plugin's `Settings`, from msgspec. Each annotated attribute is "
    "a key in `[plugins.NAME]`, and one with a default is optional.",
    "Meta": "Limits a setting, from msgspec: `Annotated[int, Meta(ge=0, le=10)]`. It also takes "
    "`gt`, `lt`, `min_length`, `max_length` and `pattern`.",
}
"""Descriptions of the classes that serfd passes on from a library."""
