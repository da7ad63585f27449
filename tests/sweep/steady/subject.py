"""What the subjects share: sample values, the tables drawn from them, and situations."""

from itertools import combinations
from random import Random
from typing import ClassVar

import msgspec

from serfd.config.durations import decode_duration
from serfd.hooks import ConfigError
from tests.sweep.steady.site import running_site

FIXED = ()
"""In place of a setting's values: the subject sets it by itself, or it needs a real systemd."""
DRAWS = 1000
"""Random tables from which those are chosen that let all pairs meet."""


def situation(*, needs="", is_fault=False):
    """Mark a method as a situation. It `needs` that setting; `is_fault` allows problems."""

    def mark(method):
        method.needs, method.is_fault = needs, is_fault
        return method

    return mark


class Subject:
    """One kind of table of a plugin, in one run. A subclass has `tables` and `judge`."""

    plugin = key = ""
    settings_type = None
    fixed: ClassVar = {}
    """The plugin's settings outside of `key`."""
    values: ClassVar = {}
    """For each setting of a table, its sample values beside the default."""
    seconds: ClassVar = {}
    """For each program, how long it may take beside no time."""
    extras = ()
    """What a run may have beside the table, such as a second one."""

    def __init__(self, drawn):
        self.drawn = drawn
        self.table = {key: value for key, value in drawn.items() if key in self.values}

    @classmethod
    def situations(cls):
        return {name: method for name, method in vars(cls).items() if hasattr(method, "needs")}

    @classmethod
    def draw(cls, happen, seed):
        """Return tables in which every two values meet, unless the plugin refuses them together.

        Each table has as many pairs as possible that the earlier ones lack.
        """
        samples = cls.values | {f"{name} takes": times for name, times in cls.seconds.items()}
        samples |= dict.fromkeys((*cls.extras, "own_process"), (True,))
        choices = {key: [None, *values] for key, values in samples.items() if values}
        if happen.needs:
            choices[happen.needs].remove(None)
        rng = Random(f"{seed} {happen.__name__}")
        candidates = []
        for _ in range(DRAWS):
            picked = {key: rng.choice(values) for key, values in choices.items()}
            drawn = {key: value for key, value in picked.items() if value is not None}
            if cls(drawn).is_accepted():
                candidates.append((set(combinations(map(repr, picked.items()), 2)), drawn))
        unmet = set().union(*(pairs for pairs, _ in candidates))
        chosen = []
        while unmet:
            pairs, drawn = max(candidates, key=lambda candidate: len(candidate[0] & unmet))
            unmet -= pairs
            chosen.append(drawn)
        return chosen

    def is_accepted(self):
        try:
            msgspec.convert(self._settings(), self.settings_type, dec_hook=decode_duration)
        except msgspec.ValidationError, ConfigError:
            return False
        return True

    def play(self, happen, seed):
        """Return the site after the situation, with its calls and complaints."""
        with running_site(seed) as site:
            self.site, self.cluster = site, site.cluster
            for program in self.seconds:
                if seconds := self.drawn.get(f"{program} takes"):
                    site.seconds[program] = seconds
            self.judge(happen)
            kinds = sorted({kind for _, kind in site.problems()})
            site.demand(happen.is_fault or not kinds, f"a healthy site lists problems: {kinds}")
        return site

    def load(self):
        self.cluster.load(self.plugin, on=self.cluster.names, **self._table_of_plugin(""))

    def reload(self, members, edit="new"):
        """Give the command another last word, so that the table counts as changed."""
        self.cluster.reload(self.plugin, on=members, **self._table_of_plugin(edit))

    def _settings(self, edit=""):
        return {**self.fixed, self.key: self.tables(edit)}

    def _table_of_plugin(self, edit):
        return self._settings(edit) | {"own_process": "own_process" in self.drawn}
