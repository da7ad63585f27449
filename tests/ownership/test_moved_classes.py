"""A plugin may have pickled a public value under 0.9.0, and a pickle names its class's module."""

import pickle

import pytest

from serfd.hooks import HolderError, OwnedSettings, ResourceSettings


@pytest.mark.parametrize(
    ("stored", "kind"),
    [
        (b"cserfd.ownership.holder\nHolderError\n.", HolderError),
        (b"cserfd.ownership.holder\nOwnedSettings\n.", OwnedSettings),
        (b"cserfd.ownership.owned_resource\nResourceSettings\n.", ResourceSettings),
    ],
)
def test_pickle_finds_a_class_in_its_released_module(stored, kind):
    assert pickle.loads(stored) is kind
