"""The first table of each situation; `make sweep-steady` plays all."""

import pytest
from msgspec.structs import fields

from tests.sweep.steady.runs import SITUATIONS, SUBJECTS, play, tables_for

SEED = 1


@pytest.mark.parametrize("subject", SUBJECTS)
def test_each_declared_setting_has_sample_values(subject):
    (tables,) = (field for field in fields(subject.settings_type) if field.name == subject.key)
    _, table_type = tables.type.__args__
    siblings = [other for other in SUBJECTS if other.plugin == subject.plugin]
    sampled = {key for sibling in siblings for key in sibling.values}
    assert {field.name for field in fields(table_type)} == sampled


@pytest.mark.slow
@pytest.mark.parametrize("name", SITUATIONS)
def test_the_members_come_to_rest(name):
    drawn = tables_for(name, SEED)[0]
    assert not play(name, drawn, SEED).complaints, drawn
